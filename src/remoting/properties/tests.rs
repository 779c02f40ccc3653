use super::*;

/// Replaces `=` and `;` with the real separators.
fn raw(text: &str) -> Vec<u8> {
    text.replace('=', "\u{1}").replace(';', "\u{2}").into_bytes()
}

fn entries(text: &str) -> Vec<(String, String)> {
    let raw = raw(text);
    let to_owned = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
    Properties::new(&raw).iter().map(|(name, value)| (to_owned(name), to_owned(value))).collect()
}

fn without(text: &str, names: &[&str]) -> String {
    let kept = Properties::new(&raw(text)).without(names);
    String::from_utf8(kept).unwrap().replace('\u{1}', "=").replace('\u{2}', ";")
}

#[test]
fn parses_entries_like_a_broker() {
    let to_owned = |pairs: &[(&str, &str)]| -> Vec<(String, String)> {
        pairs.iter().map(|(n, v)| ((*n).to_owned(), (*v).to_owned())).collect()
    };
    for (text, expected) in [
        ("", &[][..]),
        ("a=1;b=2", &[("a", "1"), ("b", "2")]),
        ("a=1;b=2;", &[("a", "1"), ("b", "2")]),
        (";;a=1;;b=2;;", &[("a", "1"), ("b", "2")]),
        ("a;=1;b=;=;==;c=3", &[("c", "3")]),
        ("a=\u{1}2", &[("a", "\u{1}2")]),
        ("a=1;a=2", &[("a", "1"), ("a", "2")]),
        (" a = 1 ", &[(" a ", " 1 ")]),
    ] {
        assert_eq!(entries(text), to_owned(expected), "{text}");
    }
}

#[test]
fn last_duplicate_name_wins() {
    let text = raw("DELAY=1;TIMER_DELAY_SEC=9;DELAY=2;DELAY=;delay=4");
    let properties = Properties::new(&text);
    assert_eq!(properties.get("DELAY"), Some(&b"2"[..]));
    assert_eq!(properties.get("TIMER_DELAY_SEC"), Some(&b"9"[..]));
    assert_eq!(properties.get("TIMER_DELAY"), None);
    assert_eq!(Properties::new(b"").get(""), None);
}

#[test]
fn removing_an_entry_removes_one_separator() {
    let delay = ["DELAY", "TIMER_DELAY_SEC"];
    for (text, kept) in [
        ("a=1;b=2;", "a=1;b=2;"),
        ("DELAY=1;b=2;", "b=2;"),
        ("a=1;DELAY=1;b=2", "a=1;b=2"),
        ("a=1;DELAY=1", "a=1"),
        ("a=1;DELAY=1;", "a=1;"),
        ("DELAY=1;a=1;TIMER_DELAY_SEC=2;b=2;DELAY=3", "a=1;b=2"),
        ("DELAY=1", ""),
        ("DELAY=1;", ""),
        ("a=1;;DELAY=1", "a=1"),
        ("a=1;;DELAY=1;", "a=1;;"),
        ("a=1;DELAY=1;;b=2", "a=1;;b=2"),
        ("MYDELAY=1;DELAYED=2;a=DELAY", "MYDELAY=1;DELAYED=2;a=DELAY"),
        ("DELAY=;DELAY;a=1", "DELAY=;DELAY;a=1"),
        ("DELAY==;a=1", "a=1"),
    ] {
        assert_eq!(without(text, &delay), kept, "{text}");
    }
}
