package main

// What one key does when its operations run one at a time.

import (
	"cmp"
	"math"
	"slices"
	"time"

	"github.com/anishathalye/porcupine"
)

// A state is the value of a key. Steps never change the list in place: Porcupine keeps earlier states.
type state struct {
	exists bool
	number int64
	list   []int64
	locked bool
	// How many increments with an unknown outcome have taken effect.
	unknownIncrements int
}

func (s state) equal(other state) bool {
	return s.exists == other.exists && s.number == other.number && slices.Equal(s.list, other.list) &&
		s.locked == other.locked && s.unknownIncrements == other.unknownIncrements
}

// step returns whether the operation can have had its result in this state, and the state after it.
func (s state) step(op *operation) (bool, state) {
	fits := true
	switch op.Op {
	case "read":
		fits = op.returned(s.exists, s.number)
	case "write":
		s.exists, s.number = true, op.Args[0]
	case "cas":
		swaps := s.exists && s.number == op.Args[0]
		if swaps {
			s.number = op.Args[1]
		}
		fits = op.swapped == swaps
	case "increment":
		s.exists, s.number = true, s.number+1
		if op.isUnknown() {
			s.unknownIncrements++
			return op.rank == s.unknownIncrements-1, s
		}
		fits = op.returned(true, s.number)
	case "push":
		s.list = append(slices.Clip(s.list), op.Args[0])
		fits = op.returned(true, int64(len(s.list)))
	case "pop":
		if len(s.list) == 0 {
			fits = op.returned(false, 0)
		} else {
			fits, s.list = op.returned(true, s.list[0]), s.list[1:]
		}
	case "range":
		fits = slices.Equal(op.list, s.list)
	case "acquire":
		fits, s.locked = !s.locked, true
	case "release":
		fits, s.locked = s.locked, false
	}
	return fits || op.isUnknown(), s
}

// returned says whether the result is this number, or null if there is none.
func (op *operation) returned(exists bool, number int64) bool {
	if op.number == nil {
		return !exists
	}
	return exists && *op.number == number
}

var model = porcupine.Model{
	Init:  func() any { return state{} },
	Step:  func(before, op, _ any) (bool, any) { return before.(state).step(op.(*operation)) },
	Equal: func(one, other any) bool { return one.(state).equal(other.(state)) },
}

// checkKey asks Porcupine whether the operations of one key are linearizable.
//
// An operation with an unknown outcome returns after all others, so it may take effect at any time after
// its call, or at the very end, which nobody can tell from never. Such increments are interchangeable, and
// an earlier one fits wherever a later one does. So the model takes them in the order of their calls only.
// That rejects no history, and spares the search all their subsets.
func checkKey(ops []*operation, timeout time.Duration) porcupine.CheckResult {
	slices.SortStableFunc(ops, func(one, other *operation) int { return cmp.Compare(*one.Call, *other.Call) })
	history := make([]porcupine.Operation, len(ops))
	rank := 0
	for at, op := range ops {
		history[at] = porcupine.Operation{Input: op, Call: *op.Call, Return: math.MaxInt64}
		if !op.isUnknown() {
			history[at].Return = *op.Return
		} else if op.Op == "increment" {
			op.rank = rank
			rank++
		}
	}
	return porcupine.CheckOperationsTimeout(model, history, timeout)
}
