//! Where each response to a change has its results.

use std::iter::once;

use super::Part;
use crate::api::changes::{BulkResults, Changed, Recalled, Results};

impl Part for Changed {
    fn results(&mut self) -> impl Iterator<Item = &mut Results> {
        once(&mut self.results)
    }
}

impl Part for BulkResults {
    fn results(&mut self) -> impl Iterator<Item = &mut Results> {
        self.0.iter_mut().map(|line| &mut line.results)
    }
}

impl Part for Recalled {
    fn results(&mut self) -> impl Iterator<Item = &mut Results> {
        once(&mut self.results)
    }
}
