//! Formats counts for messages.

use std::fmt::Display;

/// A count with its noun: "1 message", "2 messages", "3 batches", "4 proxies".
pub(crate) fn plural(count: impl Display, noun: &str) -> String {
    let count = count.to_string();
    match noun.strip_suffix('y') {
        _ if count == "1" => format!("1 {noun}"),
        Some(stem) if !stem.ends_with(['a', 'e', 'o']) => format!("{count} {stem}ies"),
        _ if noun.ends_with(['s', 'x']) || noun.ends_with("ch") => format!("{count} {noun}es"),
        _ => format!("{count} {noun}s"),
    }
}

#[cfg(test)]
mod tests {
    use super::plural;

    #[test]
    fn only_a_count_of_one_is_singular() {
        assert_eq!(plural(1, "proxy"), "1 proxy");
        let plurals = ["message", "proxy", "key", "batch", "index"].map(|noun| plural(0, noun));
        assert_eq!(plurals, ["0 messages", "0 proxies", "0 keys", "0 batches", "0 indexes"]);
    }
}
