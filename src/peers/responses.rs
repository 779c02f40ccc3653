//! Combines the responses of several proxies.

use std::collections::BTreeSet;

use super::missing::Missing;
use crate::api::problem::{Preview, Problem};
use crate::api::{Merge, Merged};

/// The name of the proxy that received the request.
pub(crate) const LOCAL: &str = "here";

/// Responses and errors by the proxy's address, the local one first.
pub(crate) struct Responses<T> {
    pub(crate) bodies: Vec<(String, T)>,
    pub(crate) errors: Vec<(String, Problem)>,
    /// The peers and journals without which the result is incomplete.
    pub(crate) unanswered: Vec<Missing>,
    /// Every peer that has not responded, also if the result does not need it.
    pub(crate) silent: BTreeSet<Missing>,
    /// Why "not found" would be uncertain although every proxy has responded.
    pub(super) unsearched: Option<String>,
    has_peers: bool,
}

impl<T> Responses<T> {
    pub(super) fn new(unanswered: Vec<Missing>, has_peers: bool) -> Self {
        Self {
            bodies: Vec::new(),
            errors: Vec::new(),
            unanswered,
            silent: BTreeSet::new(),
            unsearched: None,
            has_peers,
        }
    }

    pub(super) fn push(&mut self, proxy: String, response: Result<T, Problem>) {
        match response {
            Ok(body) => self.bodies.push((proxy, body)),
            Err(problem) => self.errors.push((proxy, problem)),
        }
    }

    pub(crate) fn with_local(mut self, response: Result<T, Problem>) -> Self {
        match response {
            Ok(body) => self.bodies.insert(0, (LOCAL.to_owned(), body)),
            Err(problem) => self.errors.insert(0, (LOCAL.to_owned(), problem)),
        }
        self
    }

    /// Keeps only the silent peers in `unanswered`, and drops journals that are changing owners.
    pub(crate) fn retain_silent_peers(mut self) -> Self {
        self.unanswered.retain(|peer| self.silent.contains(peer));
        self
    }

    /// The response of the peer at `address`, or the local response for `None`.
    pub(crate) fn of(&self, address: Option<&str>) -> Option<&T> {
        self.bodies
            .iter()
            .find(|(proxy, _)| proxy == address.unwrap_or(LOCAL))
            .map(|(_, body)| body)
    }

    /// Fails only if no proxy succeeded, and with 404 only if every proxy responded with 404.
    pub(crate) fn merge(mut self) -> Result<Merged<T>, Problem>
    where
        T: Merge,
    {
        if self.has_peers {
            self.bodies.iter_mut().for_each(|(proxy, body)| body.label(proxy));
        }
        let mut bodies = std::mem::take(&mut self.bodies).into_iter().map(|(_, body)| body);
        let Some(mut body) = bodies.next() else { return Err(self.into_problem()) };
        bodies.for_each(|other| body.merge(other));
        let unanswered = Missing::labels(&self.unanswered);
        let mut merged = Merged { unanswered, ..Merged::complete(body) };
        for (proxy, problem) in self.errors.iter().filter(|(_, it)| !it.is_not_found()) {
            merged.add_problem(&format!("{proxy}: "), problem);
        }
        Ok(merged)
    }

    /// The most informative error.
    pub(crate) fn into_problem(self) -> Problem {
        let Self { errors, unanswered, unsearched, .. } = self;
        let unanswered = Missing::labels(&unanswered);
        let (previews, others): (Vec<_>, Vec<_>) =
            errors.into_iter().partition(|(_, it)| it.is_preview());
        let preview = previews.into_iter().map(|(_, it)| *it.preview).reduce(Preview::and);
        let other = others.into_iter().min_by_key(|(_, problem)| problem.is_not_found());
        let mut problem = match (other, preview) {
            (Some((proxy, mut problem)), _) if !problem.is_not_found() => {
                if proxy != LOCAL {
                    problem.detail = format!("{proxy}: {problem}");
                }
                problem
            }
            (_, Some(preview)) => preview.into(),
            (Some((_, not_found)), None) if unanswered.is_empty() => match unsearched {
                Some(cause) => Problem::unavailable(format!("undecided: {cause}")),
                None => not_found,
            },
            _ => {
                let detail = "undecided: not found at the proxies that responded";
                let mut problem = Problem::unavailable(detail);
                problem.unanswered = unanswered.clone();
                problem
            }
        };
        if !unanswered.is_empty() {
            problem.detail += &format!("; no response from {}", unanswered.join(", "));
        }
        problem
    }
}

#[cfg(test)]
mod tests {
    use hyper::StatusCode;

    use super::*;
    use crate::api::overrides::Redriven;
    use crate::api::problem::Restart;

    fn merged(statuses: [u16; 2], unanswered: &[&str]) -> Result<Merged<Redriven>, Problem> {
        let missing = unanswered.iter().map(|&it| Missing::Unresolved(it.into()));
        let mut all = Responses::new(missing.collect(), true);
        for (proxy, status) in [LOCAL, "b"].into_iter().zip(statuses) {
            let response = match status {
                200 => Ok(Redriven { redriven: 1, warning: None }),
                409 => {
                    Err(Preview { count: 3, confirm: proxy.into(), ..Preview::default() }.into())
                }
                _ => Err(Problem::new(StatusCode::from_u16(status).unwrap(), "failed")),
            };
            all.push(proxy.into(), response);
        }
        all.merge()
    }

    #[test]
    fn not_found_only_if_every_proxy_returns_404() {
        assert_eq!(merged([404, 404], &[]).unwrap_err().status(), 404);
        assert_eq!(merged([404, 401], &[]).unwrap_err().detail, "b: failed");
        let problem = merged([404, 404], &["c"]).unwrap_err();
        assert!(problem.status() == 503 && problem.detail.ends_with("no response from c"));
    }

    #[test]
    fn a_result_is_partial_if_a_proxy_fails() {
        assert!(!merged([404, 200], &[]).unwrap().is_partial());
        assert_eq!(merged([200, 503], &[]).unwrap().problems, ["b: failed"]);
        let all = merged([200, 200], &["c"]).unwrap();
        assert!(all.is_partial() && all.body.redriven == 2);
    }

    #[test]
    fn a_result_says_how_to_restart_after_the_problem_of_a_peer() {
        let sent = serde_json::to_string(&Problem::conflict("ended").with_restart(Restart::Resume));
        let mut all = Responses::new(Vec::new(), true);
        all.push(LOCAL.into(), Ok(Redriven { redriven: 1, warning: None }));
        all.push("b".into(), Err(serde_json::from_str(&sent.unwrap()).unwrap()));
        all.push("c".into(), Err(Problem::unavailable("failed")));
        assert_eq!(all.merge().unwrap().restart, Some(Restart::Resume));
        assert_eq!(merged([200, 503], &[]).unwrap().restart, None);
    }

    #[test]
    fn previews_are_combined() {
        let preview = merged([409, 409], &[]).unwrap_err().preview;
        assert_eq!((preview.count, &*preview.confirm), (6, "here,b"));
    }
}
