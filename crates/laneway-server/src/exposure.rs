//! Warns about ports that other machines can use without authentication.

use laneway_client::wire::SecurityWarning;
use laneway_tls::PeerMode;
use tracing::warn;

use crate::config::Setup;
use crate::config::values::listen_address;

/// Logs the warnings, and returns them for the console.
pub(crate) fn report(setup: &Setup) -> Vec<SecurityWarning> {
    let mut warnings = Vec::new();
    let mut check = |code: &str, port: &str, address: &str, remedy: &str| {
        if !listen_address(address).is_ok_and(|address| address.ip().to_canonical().is_loopback()) {
            warn!(
                port,
                address, remedy, "listening beyond loopback without authentication"
            );
            warnings.push(SecurityWarning {
                code: code.to_owned(),
                message: format!("The {port} port ({address}) has no authentication, so anyone who can reach it has full access: {remedy}."),
            });
        }
    };
    if !setup.http.requires_credentials() {
        check(
            "http_unauthenticated",
            "HTTP",
            &setup.listen.to_string(),
            "turn on API keys or JWTs",
        );
    }
    if let Some(tyo) = setup.tyo.as_ref().filter(|tyo| !tyo.options.auth.is_enabled()) {
        check(
            "tyo_unauthenticated",
            "tyo-mq",
            &tyo.listen.to_string(),
            "set auth.enabled in tyo.settings_file",
        );
    }
    if let Some(peers) = &setup.node.peers
        && setup.tls.peer_mode() != Some(PeerMode::Require)
    {
        check(
            "peers_unauthenticated",
            "peer",
            &peers.listen,
            "set tls.peers to require",
        );
    }
    if setup
        .http
        .certificates
        .as_ref()
        .is_some_and(|certificates| certificates.is_shared())
    {
        warn!("the peer certificate also names other nodes, so its holder can act as any of them");
    }
    warnings
}
