//! Takes an admin command's address, TLS and token from the settings of this host's proxy.
//!
//! A source's token is sent only to the address that the same source gives.

use std::fs::File;
use std::path::PathBuf;

use super::connection::{AdminOptions, connect_address, connect_name};
use crate::cli::group::{FlagValues, with_derived};
use crate::cli::sources::Sources;
use crate::cli::value_parsers::{address, host_port};
use crate::config::{DEFAULT_ADMIN, Invalid};
use crate::net::local_address::is_local;

impl AdminOptions {
    /// A mistake in the settings is an error only if the user has named their file.
    pub(crate) fn with_host_settings(mut self, sources: &Sources) -> Result<Self, Invalid> {
        self.unused_settings = sources.unusable_file.clone();
        self.host_data_dir = sources.host_values().remove("data-dir").map(PathBuf::from);
        match self.apply(sources) {
            Err(cause) if sources.is_given("settings") => return Err(cause),
            Err(cause) => {
                self.unused_settings =
                    Some(Invalid(format!("ignored this host's settings: {cause}")))
            }
            Ok(()) => {}
        }
        Ok(self)
    }

    fn apply(&mut self, sources: &Sources) -> Result<(), Invalid> {
        let host_admin = admin_address(sources.host_values())?;
        if !sources.is_given("admin") {
            self.admin = host_port(&host_admin)
                .map_err(|why| Invalid(format!("--admin {host_admin:?}: {why}")))?;
        }
        let target = connect_name(&self.admin);
        let mut values = sources.file_values();
        // The proxies of a group may share a file, and have their names in the environment.
        values
            .extend(sources.environment.get("name").map(|name| ("name".to_owned(), name.clone())));
        if admin_address(values.clone()).ok().as_ref() != Some(&target) {
            // The CA is no secret, and without it --token-file would be sent in plaintext.
            let keeps_ca = sources.is_given("settings") || is_peer(values.clone(), &target);
            values.retain(|flag, _| flag == "admin-ca" && keeps_ca);
        }
        // The environment variable for --admin may point to a proxy on another host.
        if host_admin == target && self.is_on_this_machine() {
            values.extend(sources.environment.clone());
        }
        self.apply_credentials(&values);
        if self.token_file.is_none()
            && self.host_token_file.is_none()
            && sources.is_set("admin-token-file")
        {
            let why = "the token in this host's settings is sent only to their own admin address; for another, add --token-file";
            self.unused_settings = Some(Invalid(why.to_owned()));
        }
        Ok(())
    }

    pub(super) fn is_on_this_machine(&self) -> bool {
        address(&self.admin).is_ok_and(|admin| is_local(connect_address(admin).ip()))
    }

    fn apply_credentials(&mut self, values: &FlagValues) {
        let path = |flag| values.get(flag).map(PathBuf::from);
        self.host_token_file = path("token-file").or_else(|| path("admin-token-file"));
        let readable_cert = path("tls-cert").filter(|cert| File::open(cert).is_ok());
        match values.get("admin-tls").map(String::as_str) {
            _ if self.admin_ca.is_some() => {}
            Some("required") if readable_cert.is_none() => {
                self.admin_ca = path("admin-ca");
                self.pinned_cert = path("tls-cert");
            }
            // Nothing leaves the machine, and `health` must not fail while a certificate is renewed.
            Some("permissive") if self.is_on_this_machine() => {}
            Some("permissive") if readable_cert.is_none() => self.admin_ca = path("admin-ca"),
            Some("required" | "permissive") => self.pinned_cert = readable_cert,
            // In a proxy's settings, the CA is for its peers.
            _ if values.contains_key("namesrv") => {}
            _ => self.admin_ca = path("admin-ca"),
        }
    }
}

fn is_peer(values: FlagValues, target: &str) -> bool {
    let values = with_derived(values).unwrap_or_default();
    let mut peers = values.get("peers").into_iter().flat_map(|it| it.split([',', ';']));
    peers.any(|peer| peer.trim() == target)
}

fn admin_address(values: FlagValues) -> Result<String, Invalid> {
    let values = with_derived(values)?;
    Ok(connect_name(values.get("admin").map_or(DEFAULT_ADMIN, String::as_str)))
}
