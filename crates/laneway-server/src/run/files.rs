//! Divides the open file limit among everything that opens sockets, so that storage always has its files.

use laneway_webhook::REQUESTS_MAX;

/// Files of storage, peer connections and the process itself.
const OWN_FILES: usize = 1_000;

/// When files are short, probes and a few webhook requests take some of those, so that connections get all
/// the others.
const OWN_FILES_MIN: usize = OWN_FILES - PROBE_SOCKETS - WEBHOOK_REQUESTS_MIN * FILES_PER_WEBHOOK;

/// Connections beyond `connections_max` that the HTTP listener keeps for health probes and for requests that
/// wait.
const PROBE_SOCKETS: usize = 64;

/// The same if there are files to spare.
const OVERFLOW_SOCKETS_MAX: usize = 1_024;

/// A webhook request may try an IPv6 and an IPv4 connection at once.
const FILES_PER_WEBHOOK: usize = 2;

/// When files are short, webhooks still get this many requests, or one file in `WEBHOOK_SHARE` if that is
/// less.
const WEBHOOK_REQUESTS_MIN: usize = 100;
const WEBHOOK_SHARE: usize = 8;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Sockets {
    pub(super) http: usize,
    pub(super) tyo: usize,
    pub(super) webhook_requests: usize,
}

impl Sockets {
    pub(super) fn wanted(http: usize, tyo: usize) -> Self {
        Self {
            http,
            tyo,
            webhook_requests: REQUESTS_MAX,
        }
    }

    /// The open file limit that these sockets need.
    pub(super) fn files(self) -> usize {
        let others = self.webhook_requests * FILES_PER_WEBHOOK + PROBE_SOCKETS + OWN_FILES;
        self.http.saturating_add(self.tyo).saturating_add(others)
    }

    /// The connections beyond `connections_max` that a limit of `files` has room for.
    pub(super) fn overflow(self, files: usize) -> usize {
        let spare = files.saturating_sub(self.files());
        spare.saturating_add(PROBE_SOCKETS).min(OVERFLOW_SOCKETS_MAX)
    }

    /// Lowers the counts until they fit a limit of `files`.
    pub(super) fn fit(self, files: usize) -> Self {
        // Under a very low limit, sockets still get half.
        let mut room = files
            .saturating_sub(OWN_FILES_MIN)
            .max(files / 2)
            .saturating_sub(PROBE_SOCKETS);
        let spare = files.saturating_sub(
            Self {
                webhook_requests: 0,
                ..self
            }
            .files(),
        );
        let webhook_files = spare.max((room / WEBHOOK_SHARE).min(WEBHOOK_REQUESTS_MIN * FILES_PER_WEBHOOK));
        let webhook_requests = (webhook_files / FILES_PER_WEBHOOK).clamp(1, self.webhook_requests);
        room = room.saturating_sub(webhook_requests * FILES_PER_WEBHOOK);
        let tyo = self.tyo.min(room - self.http.min(room / 4));
        Self {
            http: self.http.min(room - tyo).max(1),
            tyo,
            webhook_requests,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sockets_leave_storage_its_files_at_every_limit() {
        for wanted in [
            Sockets::wanted(10_000, 0),
            Sockets::wanted(100, 0),
            Sockets::wanted(10_000, 10_000),
        ] {
            assert_eq!(wanted.fit(wanted.files()), wanted);
            for files in 256..30_000 {
                let fitted = wanted.fit(files);
                let sockets = fitted.files() - OWN_FILES;
                assert!(
                    files - sockets >= OWN_FILES_MIN.min(files / 2),
                    "{files}: {fitted:?}"
                );
                assert!(fitted.http > 0 && fitted.webhook_requests > 0);
                assert_eq!(fitted.tyo > 0, wanted.tyo > 0);
            }
        }
        let fitted = Sockets::wanted(10_000, 0).fit(11_000);
        assert_eq!((fitted.http, fitted.webhook_requests), (10_000, 100));
        assert_eq!(fitted.overflow(11_000), PROBE_SOCKETS);
        assert_eq!(fitted.overflow(65_536), OVERFLOW_SOCKETS_MAX);
        assert_eq!(Sockets::wanted(100, 0).fit(1_400).webhook_requests, 118);
    }
}
