//! Fuzz targets for the parsers. `tests/run.sh fuzz` runs them under libFuzzer, and the unit tests
//! run them on their seeds. A target that needs private items is in its module's `fuzz.rs`.

#![expect(clippy::unwrap_used, reason = "a target reports a fault by panicking")]

mod protocol;
mod seeds;

use crate::cli::commands::transfer::dump;
use crate::remoting::header;
use crate::{acl, journal, session, store};

/// A parser with the properties that must hold for any input.
#[derive(Debug)]
pub struct Target {
    /// The name on the command line.
    pub name: &'static str,
    /// Panics if a property is violated. Returns whether the input was valid.
    pub run: fn(&[u8]) -> bool,
    /// Valid inputs, built from the project's fixtures.
    pub seeds: fn() -> Vec<Vec<u8>>,
}

/// All targets.
pub const TARGETS: [Target; 13] = [
    Target { name: "frames", run: session::fuzz::frames, seeds: seeds::streams },
    Target { name: "json-header", run: header::fuzz::json, seeds: seeds::json_headers },
    Target { name: "binary-header", run: header::fuzz::binary, seeds: seeds::binary_headers },
    Target { name: "properties", run: protocol::properties, seeds: seeds::properties },
    Target { name: "batches", run: protocol::batch, seeds: seeds::batches },
    Target { name: "series-rules", run: protocol::series_rule, seeds: seeds::series_rules },
    Target { name: "routes", run: protocol::route, seeds: seeds::routes },
    Target { name: "acl-files", run: acl::fuzz::file, seeds: seeds::acl_files },
    Target { name: "import-lines", run: protocol::import_line, seeds: seeds::import_lines },
    Target { name: "dumps", run: dump::fuzz::dump, seeds: dump::fuzz::seeds },
    Target { name: "log-records", run: store::fuzz_log::segment, seeds: seeds::segments },
    Target { name: "slot-files", run: store::fuzz_slots::file, seeds: seeds::slot_files },
    Target { name: "journal-entries", run: journal::fuzz::entry, seeds: seeds::journal_entries },
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seeds_are_valid_and_survive_truncation() {
        for Target { name, run, seeds } in TARGETS {
            let seeds = seeds();
            assert!(!seeds.is_empty(), "{name}");
            for seed in seeds {
                assert!(run(&seed), "{name}: {}", seed.escape_ascii());
                run(&seed[..seed.len() / 2]);
            }
        }
    }
}
