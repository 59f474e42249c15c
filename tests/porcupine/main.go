// Checks exported histories with Porcupine, a linearizability checker that shares no code with ours.
package main

import (
	"flag"
	"fmt"
	"io"
	"maps"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/anishathalye/porcupine"
)

// The exit statuses. Go's own for a wrong flag and for a panic is 2, so neither looks like a verdict.
const (
	accepted = 0
	rejected = 1
	badInput = 2
	timedOut = 3
)

// How many keys a verdict names.
const keysShownMax = 5

const usage = `usage: porcupine [-timeout DURATION] HISTORY.jsonl...

Exits with 0 if all histories are linearizable, 1 if one is not, 2 if one cannot be read, and 3 if
none is rejected but a check timed out.

`

func main() {
	timeout := flag.Duration("timeout", time.Minute, "the longest search for one key; 0 for no limit")
	flag.Usage = func() {
		fmt.Fprint(os.Stderr, usage)
		flag.PrintDefaults()
	}
	flag.Parse()
	if flag.NArg() == 0 {
		flag.Usage()
		os.Exit(badInput)
	}
	os.Exit(checkFiles(flag.Args(), *timeout, os.Stdout))
}

// checkFiles prints a verdict for each file, and returns the exit status.
func checkFiles(paths []string, timeout time.Duration, out io.Writer) int {
	var statuses []int
	for _, path := range paths {
		status, verdict := checkFile(path, timeout)
		fmt.Fprintf(out, "%s: %s\n", path, verdict)
		statuses = append(statuses, status)
	}
	for _, status := range []int{badInput, rejected, timedOut} {
		if slices.Contains(statuses, status) {
			return status
		}
	}
	return accepted
}

func checkFile(path string, timeout time.Duration) (status int, verdict string) {
	file, err := os.Open(path)
	if err != nil {
		return badInput, err.Error()
	}
	defer file.Close()
	byKey, err := readHistory(file)
	if err != nil {
		return badInput, err.Error()
	}
	keys := map[porcupine.CheckResult][]string{}
	operations := 0
	for _, key := range slices.Sorted(maps.Keys(byKey)) {
		result := checkKey(byKey[key], timeout)
		keys[result] = append(keys[result], key)
		operations += len(byKey[key])
	}
	size := fmt.Sprintf("%d operations on %d keys", operations, len(byKey))
	if illegal := keys[porcupine.Illegal]; len(illegal) > 0 {
		return rejected, fmt.Sprintf("NOT linearizable: %s (%s)", listKeys(illegal), size)
	}
	if undecided := keys[porcupine.Unknown]; len(undecided) > 0 {
		return timedOut, fmt.Sprintf("UNDECIDED after %v each: %s (%s)", timeout, listKeys(undecided), size)
	}
	return accepted, fmt.Sprintf("linearizable (%s)", size)
}

func listKeys(keys []string) string {
	if len(keys) <= keysShownMax {
		return strings.Join(keys, ", ")
	}
	return fmt.Sprintf("%s and %d more", strings.Join(keys[:keysShownMax], ", "), len(keys)-keysShownMax)
}
