# Turns the output of `cargo test` into the lines of results.bash. It relies on the summary of each
# test program, because the output of child processes can break up the lines of single tests.

# Cargo counts a test as passed although it has printed this line of tests/skip.
sub(/^!!! SKIPPED: /, "") {
    name = substr($0, 1, index($0, ": ") - 1)
    if (!(name in skipped)) skipped[name] = $0
    else if (!index(skipped[name], $0)) skipped[name] = skipped[name] " | " $0
}

# The heading appears twice: above the output of the failed tests, and then above their names.
/^failures:$/ { split("", failed) }
/^    [^ ]/ { failed[substr($0, 5)] }

/^test result: / {
    passed = $4
    if ($6 > 0) {
        for (name in failed) {
            print "failed " name
            delete skipped[name]
        }
    }
    for (name in skipped) {
        print "skipped " skipped[name]
        passed--
    }
    while (passed-- > 0) print "passed"
    split("", skipped)
}
