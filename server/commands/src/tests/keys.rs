//! The short way to the key of a call agrees with the key specifications.

use crate::table;

#[test]
fn a_single_key_is_the_only_one() {
    let words: [&[u8]; 8] = [b"name", b"1", b"2", b"3", b"4", b"5", b"6", b"7"];
    let mut found = 0;
    for row in table().rows() {
        for args in
            (1..=words.len()).map(|len| &words[..len]).filter(|args| row.accepts(args.len()))
        {
            let Some(key) = row.single_key(args) else { continue };
            let mut keys = Vec::new();
            row.each_named_key(args, |key| keys.push(key));
            assert_eq!(keys, [key], "{} with {} words", row.name, args.len());
            found += usize::from(["del", "exists", "mset", "blpop"].contains(&row.name));
        }
    }
    assert!(found >= 4, "commands with a range of keys take the short way too");
}
