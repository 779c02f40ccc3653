//! The cancels of one round, as proxies exchange them.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::Merge;
use super::changes::{Recall, Results};
use crate::domain::actor::Actor;

pub(crate) const MAX_CANCEL_STEPS: usize = 64;

#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) enum CancelStep {
    Recall(Recall),
    Key { topic: String, key: String },
}

#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct ForwardedStep {
    pub(crate) step: CancelStep,
    /// False if another proxy may have a match. The receiver then only confirms that it has none.
    pub(crate) may_cancel: bool,
    /// Who has requested it.
    #[serde(default)]
    #[schema(value_type = String)]
    pub(crate) actor: Actor,
}

#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct CancelSteps {
    #[schema(max_items = 64)]
    pub(crate) steps: Vec<ForwardedStep>,
}

/// One entry for each step. Null: the step must be repeated as a request of its own.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct StepResults(pub(crate) Vec<Option<Results>>);

impl Merge for StepResults {
    fn merge(&mut self, other: Self) {
        let mut others = other.0.into_iter();
        for own in &mut self.0 {
            match own.as_mut().zip(others.next().flatten()) {
                Some((own, other)) => own.extend(other),
                None => *own = None,
            }
        }
    }

    fn label(&mut self, proxy: &str) {
        self.0.iter_mut().flatten().for_each(|results| results.label(proxy));
    }
}
