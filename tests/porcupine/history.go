package main

// Reads the JSON lines that docs/internals/testing.md defines. A line that it does not understand is an error:
// to skip it could turn a wrong history into a right one.

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
)

// An operation is one line of a history.
type operation struct {
	Key    string          `json:"key"`
	Op     string          `json:"op"`
	Args   []int64         `json:"args"`
	Result json.RawMessage `json:"result"`
	Call   *int64          `json:"call"`
	// Nil if the outcome is unknown.
	Return *int64 `json:"return"`

	// The result, in the field that its type needs.
	number  *int64
	swapped bool
	list    []int64
	// Of an increment with an unknown outcome: how many of those were called before it on its key.
	rank int
}

var argumentCounts = map[string]int{
	"read": 0, "write": 1, "cas": 2, "increment": 0, "push": 1, "pop": 0, "range": 0, "acquire": 0, "release": 0,
}

func (op *operation) isUnknown() bool { return op.Return == nil }

// parse checks the fields and decodes the result.
func (op *operation) parse() error {
	count, exists := argumentCounts[op.Op]
	switch {
	case !exists:
		return fmt.Errorf("there is no op %q", op.Op)
	case len(op.Args) != count:
		return fmt.Errorf("%s takes %d args", op.Op, count)
	case op.Key == "" || op.Call == nil:
		return errors.New("key or call is missing")
	case op.isUnknown() && (op.Op == "acquire" || op.Op == "release"):
		return fmt.Errorf("%s needs a return", op.Op)
	case op.isUnknown() && op.hasResult():
		return errors.New("there is a result but no return")
	case op.isUnknown():
		return nil
	case *op.Return < *op.Call:
		return errors.New("return is before call")
	}
	return op.parseResult()
}

func (op *operation) hasResult() bool {
	return len(op.Result) > 0 && !bytes.Equal(op.Result, []byte("null"))
}

func (op *operation) parseResult() error {
	var result any
	switch op.Op {
	case "read", "pop":
		if !op.hasResult() {
			return nil
		}
		result = &op.number
	case "increment", "push":
		result = &op.number
	case "cas":
		result = &op.swapped
	case "range":
		result = &op.list
	default:
		return nil
	}
	if !op.hasResult() {
		return fmt.Errorf("%s needs a result", op.Op)
	}
	return json.Unmarshal(op.Result, result)
}

// readHistory returns the operations by key.
func readHistory(input io.Reader) (map[string][]*operation, error) {
	decoder := json.NewDecoder(input)
	decoder.DisallowUnknownFields()
	byKey := map[string][]*operation{}
	for line := 1; ; line++ {
		op := &operation{}
		err := decoder.Decode(op)
		if err == io.EOF {
			break
		}
		if err == nil {
			err = op.parse()
		}
		if err != nil {
			return nil, fmt.Errorf("line %d: %w", line, err)
		}
		byKey[op.Key] = append(byKey[op.Key], op)
	}
	if len(byKey) == 0 {
		return nil, errors.New("the history is empty")
	}
	return byKey, nil
}
