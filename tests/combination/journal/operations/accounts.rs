//! An account is added, ACL is turned on, a secret is rotated, and another team's cluster has ACL.

use std::fs;
use std::path::PathBuf;

use serde_json::Value;

use super::procedures::run;
use super::servers::Servers;
use super::{A, B, BROKER_A, Disk, Site};
use crate::accounts::{Account, acl_file};
use crate::journal::producer::By;
use crate::journal::{Side, TOPIC};
use crate::scenario::HOUR;

#[test]
#[ignore = "./tests/run.sh operations"]
fn another_cluster_with_acl_shares_the_name_server() {
    let mut site = Site::start();
    site.event("an unrelated cluster with ACL joins the name server", |site| {
        let settings = "brokerClusterName=other\naclEnable=true";
        let other = site.servers.add_with_topic("other-a", settings, "Invoices");
        site.servers.start_brokers(&[other]);
        for disk in [Disk::Kept, Disk::Empty] {
            site.roll(disk);
            for by in [By::RecallHandle, By::Id, By::UniqueKey] {
                let message = site.hold(A, BROKER_A, HOUR);
                assert_eq!(site.ledger.cancel(B, by, message), "never");
            }
        }
        site.await_that("status 404", || {
            site.group.api(A, "DELETE", "timers/unknown", "").status == 404
        });
    });
}

#[test]
#[ignore = "./tests/run.sh operations"]
fn an_account_is_added() {
    for disk in [Disk::Empty, Disk::Kept] {
        let mut site = Site::start();
        site.event(&format!("a rolling update adds --access-key, {disk:?}"), |site| {
            [A, B].into_iter().for_each(|side| use_acl(site, side));
            site.roll(disk);
            site.await_standbys();
        });
    }
}

#[test]
#[ignore = "./tests/run.sh operations"]
fn acl_is_turned_on() {
    let mut site = Site::new(Servers::with_two_masters(""));
    [A, B].into_iter().for_each(|side| use_acl(&mut site, side));
    site.start_pair();
    site.event("ACL is turned on with messages pending", |site| {
        // Without a pause in the sends, the backup would lack the messages that are in flight.
        site.quiesce();
        for node in 0..2 {
            site.restart_broker(node, |site| {
                site.servers.brokers[node].settings += "aclEnable=true\n"
            });
        }
        resend_with_an_account(site);
        site.start_traffic();
        site.roll(Disk::Empty);
    });
}

fn file(site: &Site, side: Side, name: &str) -> PathBuf {
    site.group.members[side].settings.dir.join(name)
}

/// The recommended setup: the brokers' rules and an account.
fn use_acl(site: &mut Site, side: Side) {
    let dir = file(site, side, "conf");
    fs::create_dir_all(&dir).unwrap();
    fs::write(dir.join("plain_acl.yml"), acl_file()).unwrap();
    site.group.use_account(side, Account::Proxy);
    site.group.set_flag(side, "--acl", "file");
    site.group.set_flag(side, "--acl-dir", dir.to_str().unwrap());
}

/// Cancels the pending messages by due time, and sends the backups.
fn resend_with_an_account(site: &Site) {
    let cancel = ["cancel", "--topic", TOPIC, "--to", "2h", "--json"];
    let preview: Value = serde_json::from_str(&site.run(A, &cancel).stdout).unwrap();
    site.command(A, &[&cancel[..], &["--confirm", preview["confirm"].as_str().unwrap()]].concat());
    for side in [A, B] {
        let secret = file(site, side, "publisher-secret");
        fs::write(&secret, Account::Publisher.secret()).unwrap();
        let backups = fs::read_dir(site.group.data_dir(side).join("cancelled")).unwrap();
        for backup in backups.map(|it| it.unwrap().path()).collect::<Vec<_>>() {
            let output = run(&[
                "send",
                &format!("--namesrv={}", site.group.members[side].endpoint.namesrv),
                &format!("--from={}", backup.display()),
                &format!("--access-key={}", Account::Publisher.key()),
                &format!("--secret-key-file={}", secret.display()),
            ]);
            assert!(output.succeeded(), "{}", output.text());
        }
    }
}

#[test]
#[ignore = "./tests/run.sh operations"]
fn a_secret_is_rotated() {
    const NEW_SECRET: &str = "Rotated-secret";
    let mut site = Site::new(Servers::with_two_masters("aclEnable=true"));
    [A, B].into_iter().for_each(|side| use_acl(&mut site, side));
    site.start_pair();
    site.event("the secret of the proxies' account is rotated", |site| {
        let write = |site: &Site, name: &str, text: &str| {
            [A, B].into_iter().for_each(|side| fs::write(file(site, side, name), text).unwrap());
        };
        write(site, "old-secrets", &format!("{}\n{NEW_SECRET}\n", Account::Proxy.secret()));
        for side in [A, B] {
            let path = file(site, side, "old-secrets");
            site.group.set_flag(side, "--journal-old-secrets", path.to_str().unwrap());
        }
        site.roll(Disk::Empty);

        let passes = |site: &Site| {
            let owned = site.queues(A).into_iter().filter(|it| it["role"] == "owner");
            owned.map(|mut it| it["compacted"].take()).collect::<Vec<_>>()
        };
        let before = passes(site);
        let accounts = acl_file().replace(&Account::Proxy.secret(), NEW_SECRET);
        write(site, "conf/plain_acl.yml", &accounts);
        for broker in &mut site.servers.brokers {
            broker.set_accounts(&accounts);
        }
        write(site, "secret", NEW_SECRET);
        site.await_that("a pass with the new key in every queue", || {
            let after = passes(site);
            after.len() == 4 && after.iter().all(|it| it.is_string() && !before.contains(it))
        });

        // The history from before a pass is only on the disks, and the retry of a cancel needs it.
        site.stop_traffic();
        site.start_traffic();
        site.await_traffic();

        write(site, "old-secrets", NEW_SECRET);
        site.restart_both(Disk::Empty);
    });
}
