//! The whole proxy in this process: clients on raw frames on one side, scripted name servers and
//! brokers on the other, the clock in the test's hand.

mod admission;
mod adoption;
mod backups;
mod batches;
mod chained;
mod clusters;
mod failover;
mod formats;
mod forms;
mod forwarded;
mod full_disk;
mod garbage;
mod jams;
mod listeners;
mod moving;
mod openapi;
mod operators;
mod ordered;
mod outage;
mod pages;
mod peers;
mod recall;
mod refusals;
mod relayed;
mod rig;
mod steering;
mod time;
mod tls;
mod topics;
mod transactions;
mod troubles;
mod turns;
mod unfit;
