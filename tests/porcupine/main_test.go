package main

import (
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

// No verdict of these tests depends on the speed of the machine.
const noTimeout = 0

// save writes a history of one key. Each operation is "op args result call return", in JSON.
func save(t *testing.T, operations ...string) string {
	var lines strings.Builder
	for _, operation := range operations {
		f := strings.Fields(operation)
		fmt.Fprintf(&lines, `{"key":"k","op":%q,"args":%s,"result":%s,"call":%s,"return":%s}`+"\n",
			f[0], f[1], f[2], f[3], f[4])
	}
	return saveText(t, lines.String())
}

func saveText(t *testing.T, text string) string {
	path := filepath.Join(t.TempDir(), "history.jsonl")
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

func expect(t *testing.T, name, path string, wanted int) {
	t.Helper()
	if status, verdict := checkFile(path, noTimeout); status != wanted {
		t.Errorf("%s: status %d instead of %d: %s", name, status, wanted, verdict)
	}
}

func TestPossibleHistoriesAreAccepted(t *testing.T) {
	expect(t, "what the torture writes", "testdata/every-operation.jsonl", accepted)
	for name, history := range map[string][]string{
		"a read during a write":           {"write [1] null 0 10", "read [] null 5 12"},
		"an unknown write never runs":     {"write [1] null 0 null", "read [] null 20 21"},
		"an unknown write runs late":      {"write [1] null 0 null", "read [] null 20 21", "read [] 1 30 31"},
		"an unknown swap":                 {"write [1] null 0 1", "cas [1,2] null 2 null", "read [] 2 4 5"},
		"one of two swaps":                {"write [1] null 0 1", "cas [1,2] true 2 5", "cas [1,3] false 2 5"},
		"no swap of an absent key":        {"cas [0,1] false 0 1", "read [] null 2 3"},
		"increments out of order":         {"increment [] 2 0 10", "increment [] 1 1 9"},
		"unknown increments in any lines": {"increment [] null 9 null", "increment [] null 0 null", "read [] 1 2 3"},
		"pushes at once":                  {"push [7] 2 0 9", "push [8] 1 0 9", "range [] [8,7] 10 11", "pop [] 8 12 13"},
		"an unknown pop":                  {"push [7] 1 0 1", "pop [] null 2 null", "pop [] null 4 5"},
		"a waiter gets a lock":            {"acquire [] null 0 1", "release [] null 5 5", "acquire [] null 2 6", "release [] null 9 9"},
	} {
		expect(t, name, save(t, history...), accepted)
	}
}

func TestImpossibleHistoriesAreRejected(t *testing.T) {
	for name, history := range map[string][]string{
		"a stale read":                     {"write [1] null 0 1", "write [2] null 2 3", "read [] 1 4 5"},
		"a lost write":                     {"write [0] null 0 1", "read [] null 2 3"},
		"a value from nowhere":             {"read [] 0 0 1"},
		"an unknown write is undone":       {"write [1] null 0 null", "read [] 1 20 21", "read [] null 30 31"},
		"an unknown write before its call": {"read [] 1 0 1", "write [1] null 2 null"},
		"two swaps of one value":           {"write [1] null 0 1", "cas [1,2] true 2 5", "cas [1,3] true 2 5"},
		"a swap that should have been":     {"write [1] null 0 1", "cas [1,2] false 2 3"},
		"a lost increment":                 {"increment [] 1 0 10", "increment [] 1 0 10"},
		"an unknown increment runs twice":  {"increment [] null 0 null", "read [] 2 2 3"},
		"a lost push":                      {"push [7] 1 0 1", "push [8] 1 2 3"},
		"a value popped twice":             {"push [7] 1 0 1", "pop [] 7 2 5", "pop [] 7 2 5"},
		"a pop from the wrong end":         {"push [7] 1 0 1", "push [8] 2 2 3", "pop [] 8 4 5"},
		"a list in the wrong order":        {"push [7] 1 0 1", "push [8] 2 2 3", "range [] [8,7] 4 5"},
		"two holders":                      {"acquire [] null 0 1", "release [] null 5 5", "acquire [] null 2 4", "release [] null 9 9"},
	} {
		expect(t, name, save(t, history...), rejected)
	}
}

func TestManyUnknownIncrementsAreDecided(t *testing.T) {
	var history []string
	for call := range 100 {
		history = append(history, fmt.Sprintf("increment [] null %d null", call))
	}
	history = append(history, "read [] 50 200 201")
	expect(t, "half have run", save(t, history...), accepted)
	expect(t, "one is undone", save(t, append(history, "read [] 49 202 203")...), rejected)
}

func TestACheckThatTimesOutIsNoPass(t *testing.T) {
	// Only a search through all subsets of the writes shows that none explains the read.
	history := []string{"read [] -1 100 101"}
	for value := range 64 {
		history = append(history, fmt.Sprintf("write [%d] null 0 null", value))
	}
	if status, verdict := checkFile(save(t, history...), time.Millisecond); status != timedOut {
		t.Errorf("status %d: %s", status, verdict)
	}
}

func TestBadInputIsNoVerdict(t *testing.T) {
	for name, path := range map[string]string{
		"no file":                 filepath.Join(t.TempDir(), "absent"),
		"an empty file":           save(t),
		"a line that is cut":      saveText(t, `{"key":"k","op":"read","ca`),
		"a misspelled field":      saveText(t, `{"key":"k","op":"read","call":0,"returned":1}`),
		"an unknown op":           save(t, "append [1] null 0 1"),
		"too few args":            save(t, "cas [1] true 0 1"),
		"no call":                 save(t, "read [] null null 1"),
		"a return before a call":  save(t, "read [] null 2 1"),
		"no result":               save(t, "increment [] null 0 1"),
		"a result of wrong type":  save(t, "read [] true 0 1"),
		"a result without return": save(t, "read [] 1 0 null"),
		"an unknown grant":        save(t, "acquire [] null 0 null"),
	} {
		expect(t, name, path, badInput)
	}
}

func TestTheWorstFileDecides(t *testing.T) {
	good, bad, empty := save(t, "read [] null 0 1"), save(t, "read [] 1 0 1"), save(t)
	for wanted, paths := range map[int][]string{accepted: {good, good}, rejected: {bad, good}, badInput: {bad, empty}} {
		if status := checkFiles(paths, noTimeout, io.Discard); status != wanted {
			t.Errorf("status %d instead of %d", status, wanted)
		}
	}
}
