//! The request and the response type of each admin command.

use hyper::Method;

use super::{AdminSubcommand, CommonArgs, SelectorArgs};
use crate::api::changes::{
    CancelRangeQuery, ChangeByKeyQuery, ChangeByNameQuery, Changed, Reschedule, Time,
};
use crate::api::client::Request;
use crate::api::journal::{JournalQuery, Journals, QueueQuery};
use crate::api::messages::{KeyQuery, ListQuery, Messages, NameQuery};
use crate::api::overrides::{
    OptionalTopicQuery, PauseRequest, PauseSet, RateRequest, RateSet, RedirectQuery, RedirectSet,
    Redriven, Resumed, TopicQuery, UndoRedirectQuery,
};
use crate::api::path;
use crate::api::peers::{PeerList, PeerRemoved, RemovePeerQuery};
use crate::api::status::{Brokers, Forecast, ForecastQuery, Live, Observations, Status, Topics};
use crate::api::transfer::{HandoffResolved, HandoffStatus, Owner, ResolveQuery};
use crate::cli::commands::admin::{AdminCommand, AdminOptions, Render};
use crate::cli::value_parsers::Rate;
use crate::intercept::schedule::check_name;

type Prepared = (AdminOptions, AdminCommand);

impl AdminSubcommand {
    pub(crate) fn into_command(self) -> Prepared {
        match self {
            Self::Find { selector: which, common } => common.run(which.find()),
            Self::List { topic, from, to, state, limit, after, common: reach } => {
                let query = ListQuery { topic, from, to, state, limit, after };
                reach.send::<Messages>(Request::get(path::TIMERS).query(&query))
            }
            Self::Cancel { id_or_key, name, topic, tag, expect, common, .. }
                if id_or_key.is_some() || name.is_some() =>
            {
                let selector = SelectorArgs { id_or_key, name, topic, tag };
                common.run(selector.change(delete, expect))
            }
            Self::Cancel { topic, from, to, confirm, common: reach, .. } => {
                let query =
                    CancelRangeQuery { topic: topic.unwrap_or_default(), from, to, confirm };
                reach.send::<Changed>(delete(path::TIMERS).query(&query))
            }
            Self::Reschedule { selector: which, due, expect, common: reach } => {
                reach.run(which.reschedule(due, expect))
            }
            Self::Health { common: reach } => reach.send::<Live>(Request::get(path::LIVE)),
            Self::Status { common: reach } => reach.send::<Status>(Request::get(path::STATUS)),
            Self::Topics { common: reach } => reach.send::<Topics>(Request::get(path::TOPICS)),
            Self::Brokers { common: reach } => reach.send::<Brokers>(Request::get(path::BROKERS)),
            Self::Parked { common: reach } => reach.send::<Messages>(Request::get(path::PARKED)),
            Self::Observed { common: reach } => {
                reach.send::<Observations>(Request::get(path::OBSERVED))
            }
            Self::Forecast { topic, step, common: reach } => {
                let query = ForecastQuery { topic, step, ..ForecastQuery::default() };
                reach.send::<Forecast>(Request::get(path::FORECAST).query(&query))
            }
            Self::Pause { topic, lasts, reason, common: reach } => {
                let body = PauseRequest { until: Some(lasts), reason };
                reach.send::<PauseSet>(put(path::PAUSES).query(&TopicQuery { topic }).json(&body))
            }
            Self::Resume { topic, common: reach } => {
                reach.send::<Resumed>(delete(path::PAUSES).query(&TopicQuery { topic }))
            }
            Self::Rate { topic, per_second: Rate(rate), common: reach } => {
                let set = |per_second| put(path::RATES).json(&RateRequest { per_second });
                let request = rate.map_or_else(|| delete(path::RATES), set);
                reach.send::<RateSet>(request.query(&TopicQuery { topic }))
            }
            Self::Redirect { from, to, permanent, force, common } => {
                let [permanent, force] = [permanent, force].map(|it| it.then_some(true));
                common.redirect(RedirectQuery { from, to, permanent, force })
            }
            Self::Redrive { topic, common: reach } => {
                reach.send::<Redriven>(post(path::REDRIVE).query(&OptionalTopicQuery { topic }))
            }
            Self::Journal { drop: Some(name), broker: Some(broker), common, .. } => {
                common.send::<Journals>(post(path::DROP_QUEUE).query(&QueueQuery { name, broker }))
            }
            Self::Journal { retire, compact, force_takeover, acknowledge_loss, common, .. } => {
                common.journal([
                    (path::RETIRE_JOURNAL, retire),
                    (path::COMPACT_JOURNAL, compact),
                    (path::FORCE_TAKEOVER, force_takeover),
                    (path::ACKNOWLEDGE_LOSS, acknowledge_loss),
                ])
            }
            Self::Peers { remove, common: reach } => reach.peers(remove),
            Self::Handoff { owner, common: reach } => reach.handoff(owner),
        }
    }
}

impl CommonArgs {
    fn send<T: Render>(self, request: Request) -> Prepared {
        self.run(AdminCommand::new::<T>(request))
    }

    fn run(self, command: AdminCommand) -> Prepared {
        (self.connection.into_options(self.json), command)
    }

    fn redirect(self, query: RedirectQuery) -> Prepared {
        self.send::<RedirectSet>(match query.to.as_str() {
            "off" => delete(path::REDIRECTS).query(&UndoRedirectQuery { from: query.from }),
            _ => put(path::REDIRECTS).query(&query),
        })
    }

    fn journal(self, actions: [(&str, Option<String>); 4]) -> Prepared {
        let action =
            |(path, name): (_, Option<_>)| Some(post(path).query(&JournalQuery { name: name? }));
        let request = actions.into_iter().find_map(action);
        self.send::<Journals>(request.unwrap_or_else(|| Request::get(path::JOURNAL)))
    }

    fn peers(self, remove: Option<String>) -> Prepared {
        let Some(address) = remove else { return self.send::<PeerList>(Request::get(path::PEERS)) };
        self.send::<PeerRemoved>(
            delete(path::PEERS).query(&RemovePeerQuery { address, process: None }),
        )
    }

    fn handoff(self, owner: Option<Owner>) -> Prepared {
        let Some(owner) = owner else {
            return self.send::<HandoffStatus>(Request::get(path::HANDOFF));
        };
        self.send::<HandoffResolved>(post(path::RESOLVE_HANDOFF).query(&ResolveQuery { owner }))
    }
}

impl SelectorArgs {
    fn find(self) -> AdminCommand {
        let Self { id_or_key, name, topic, tag } = self;
        let by_name = |name| {
            Request::get(path::TIMERS).query(&NameQuery { topic: topic.clone(), name, body: None })
        };
        if let Some(name) = name {
            return AdminCommand::new::<Messages>(by_name(name));
        }
        // Clap requires it unless --name is given.
        let key = id_or_key.unwrap_or_default();
        let by_id = topic.is_none().then(|| Request::get(&path::of_message(&key)));
        let by_name = may_be_name(&key, tag.as_ref()).then(|| by_name(key.clone()));
        let by_key = Request::get(path::TIMERS).query(&KeyQuery { topic, key, tag, body: None });
        let is_lookup_by_id = by_id.is_some();
        let mut command = AdminCommand::new::<Messages>(by_id.unwrap_or_else(|| by_key.clone()));
        command.fallbacks.extend(is_lookup_by_id.then_some(by_key).into_iter().chain(by_name));
        command.is_lookup_by_id = is_lookup_by_id;
        command
    }

    fn reschedule(self, due: String, expect: Option<usize>) -> AdminCommand {
        let postponement =
            due.starts_with('+').then(|| Box::new((self.clone().find(), due.clone())));
        let body = Reschedule { due: Time::Text(due) };
        let mut command = self.change(|path| Request::new(Method::PATCH, path).json(&body), expect);
        command.postponement = postponement;
        command
    }

    fn change(self, request: impl Fn(&str) -> Request, expect: Option<usize>) -> AdminCommand {
        let key = self.id_or_key.unwrap_or_default();
        let Some(topic) = self.topic else {
            return AdminCommand::new::<Changed>(request(&path::of_message(&key)));
        };
        let by_name = |name| {
            request(path::TIMERS).query(&ChangeByNameQuery { topic: topic.clone(), name, expect })
        };
        if let Some(name) = self.name {
            return AdminCommand::new::<Changed>(by_name(name));
        }
        let fallback = may_be_name(&key, self.tag.as_ref()).then(|| by_name(key.clone()));
        let by_key = ChangeByKeyQuery { topic, key, tag: self.tag, expect };
        let mut command = AdminCommand::new::<Changed>(request(path::TIMERS).query(&by_key));
        command.fallbacks.extend(fallback);
        command
    }
}

/// A request by name has no tag.
fn may_be_name(key: &str, tag: Option<&String>) -> bool {
    tag.is_none() && check_name(key.as_bytes()).is_ok()
}

fn put(path: &str) -> Request {
    Request::new(Method::PUT, path)
}

fn post(path: &str) -> Request {
    Request::new(Method::POST, path)
}

fn delete(path: &str) -> Request {
    Request::new(Method::DELETE, path)
}
