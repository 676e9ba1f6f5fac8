//! Which URLs and addresses a webhook may be sent to.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::LazyLock;

use ipnet::IpNet;
use url::{Host, Url};

const URL_BYTES_MAX: usize = 2_048;

static BLOCKED: LazyLock<[IpNet; 17]> = LazyLock::new(|| {
    [
        // This host: unspecified, loopback and IPv4-compatible addresses.
        "0.0.0.0/8",
        "127.0.0.0/8",
        "::/96",
        // Link-local.
        "169.254.0.0/16",
        "fe80::/10",
        // Multicast, reserved and broadcast.
        "224.0.0.0/3",
        "ff00::/8",
        // Cloud metadata services outside the link-local ranges.
        "fd00:a9fe:a9fe::1/128",  // Akamai
        "100.100.100.200/32",     // Alibaba Cloud
        "fd00:100::100:200/128",  // Alibaba Cloud
        "fd00:ec2::/32",          // AWS
        "168.63.129.16/32",       // Azure
        "fd20:ce::254/128",       // Google Cloud
        "192.0.0.192/32",         // Oracle Cloud
        "fd00:c1::a9fe:a9fe/128", // Oracle Cloud
        "fd00:42::42/128",        // Scaleway
        "100.96.0.96/32",         // Volcengine
    ]
    .map(|range| range.parse().expect("these are valid ranges"))
});

/// The addresses that webhooks may connect to. The default blocks loopback, link-local, multicast and cloud
/// metadata addresses.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AddressPolicy {
    allowed: Vec<IpNet>,
    denied: Vec<IpNet>,
    listeners: Vec<SocketAddr>,
}

/// Text that is neither an IP address nor a CIDR range.
#[derive(Debug, thiserror::Error)]
#[error("{0:?} is not an IP address or a range such as \"10.0.0.0/8\"")]
pub struct InvalidRange(String);

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum UrlError {
    #[error("url is longer than {URL_BYTES_MAX} bytes")]
    TooLong,
    #[error("url is not valid ({0}); expected one like https://example.com/hook")]
    Malformed(#[from] url::ParseError),
    #[error("url must start with http:// or https://")]
    Scheme,
    #[error(
        "url must not contain a user name or password; authenticate deliveries with `headers` or `secret`"
    )]
    Credentials,
    #[error(
        "url leads to the blocked address {0}; to permit it, add it to `allow` under [webhooks] in the configuration"
    )]
    Blocked(IpAddr),
    #[error("url leads to the blocked address {0}, where this node itself listens on that port")]
    OwnListener(IpAddr),
}

impl AddressPolicy {
    /// Permits an address or CIDR range, even one that is denied or blocked by default.
    pub fn allow(&mut self, range: &str) -> Result<(), InvalidRange> {
        self.allowed.push(parse_range(range)?);
        Ok(())
    }

    /// Blocks a further address or CIDR range.
    pub fn deny(&mut self, range: &str) -> Result<(), InvalidRange> {
        self.denied.push(parse_range(range)?);
        Ok(())
    }

    /// Blocks an address that this node listens on, even if it is allowed: a request from there would count
    /// as local.
    pub fn deny_listener(&mut self, listen: SocketAddr) {
        self.listeners.push(listen);
    }

    pub(crate) fn has_listen_port(&self, url: &Url) -> bool {
        let port = url.port_or_known_default();
        self.listeners.iter().any(|listen| Some(listen.port()) == port)
    }

    fn listens_on(&self, address: IpAddr) -> bool {
        let address = embedded_ipv4(address);
        // A connection to the unspecified address goes to loopback.
        self.listeners
            .iter()
            .map(|listen| embedded_ipv4(listen.ip()))
            .any(|own| {
                own == address
                    || own.is_unspecified() && (address.is_loopback() || address.is_unspecified())
                    || own.is_loopback() && address.is_unspecified()
            })
    }

    /// Whether a webhook may connect to this address.
    pub fn permits(&self, address: IpAddr) -> bool {
        let forms = [address, embedded_ipv4(address)];
        let is_in = |ranges: &[IpNet]| {
            ranges
                .iter()
                .any(|range| forms.iter().any(|form| range.contains(form)))
        };
        is_in(&self.allowed) || !(is_in(&*BLOCKED) || is_in(&self.denied))
    }

    /// Checks all that needs no DNS lookup. Host names are checked by [`Self::filter`] at each connection.
    pub(crate) fn parse_url(&self, text: &str) -> Result<Url, UrlError> {
        let url = self.parse_url_with_credentials(text)?;
        if has_credentials(&url) {
            return Err(UrlError::Credentials);
        }
        Ok(url)
    }

    /// Like [`Self::parse_url`], but accepts a user name and password.
    pub(crate) fn parse_url_with_credentials(&self, text: &str) -> Result<Url, UrlError> {
        if text.len() > URL_BYTES_MAX {
            return Err(UrlError::TooLong);
        }
        let url = Url::parse(text)?;
        if !matches!(url.scheme(), "http" | "https") {
            return Err(UrlError::Scheme);
        }
        let known: Vec<IpAddr> = match url.host() {
            Some(Host::Ipv4(address)) => vec![address.into()],
            Some(Host::Ipv6(address)) => vec![address.into()],
            Some(Host::Domain(name))
                if name.trim_end_matches('.').rsplit('.').next() == Some("localhost") =>
            {
                vec![Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into()]
            }
            _ => Vec::new(),
        };
        self.filter(
            known.into_iter().map(|address| (address, 0).into()),
            self.has_listen_port(&url),
        )?;
        Ok(url)
    }

    /// The permitted ones among a host's addresses; an error if it has only blocked ones.
    pub(crate) fn filter(
        &self,
        addresses: impl Iterator<Item = SocketAddr>,
        is_listen_port: bool,
    ) -> Result<Vec<SocketAddr>, UrlError> {
        let is_own = |address| is_listen_port && self.listens_on(address);
        let (permitted, blocked): (Vec<_>, Vec<_>) =
            addresses.partition(|address| self.permits(address.ip()) && !is_own(address.ip()));
        match blocked
            .first()
            .map(SocketAddr::ip)
            .filter(|_| permitted.is_empty())
        {
            Some(address) if is_own(address) => Err(UrlError::OwnListener(address)),
            Some(address) => Err(UrlError::Blocked(address)),
            None => Ok(permitted),
        }
    }
}

pub(crate) fn has_credentials(url: &Url) -> bool {
    !url.username().is_empty() || url.password().is_some()
}

/// Keeps the scheme, host and port of a URL. Any other part may hold a token.
pub fn redact_url(text: &str) -> String {
    let Ok(url) = Url::parse(text) else {
        return "***".to_owned();
    };
    let origin = url.origin().ascii_serialization();
    if url.as_str().strip_prefix(&origin) == Some("/") {
        url.into()
    } else {
        format!("{origin}/***")
    }
}

fn parse_range(text: &str) -> Result<IpNet, InvalidRange> {
    let text = text.trim();
    let range = text.parse().or_else(|_| text.parse::<IpAddr>().map(IpNet::from));
    range.map_err(|_| InvalidRange(text.to_owned()))
}

/// The IPv4 address that an IPv4-mapped, NAT64 or 6to4 address leads to; any other address unchanged.
fn embedded_ipv4(address: IpAddr) -> IpAddr {
    let IpAddr::V6(ipv6) = address else { return address };
    match ipv6.segments() {
        [0, 0, 0, 0, 0, 0xffff, high, low]
        | [0x64, 0xff9b, 0, 0, 0, 0, high, low]
        | [0x2002, high, low, ..] => Ipv4Addr::from_bits((u32::from(high) << 16) | u32::from(low)).into(),
        _ => address,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blocked_addresses_are_recognized_in_every_spelling() {
        let hosts = "127.0.0.1 127.9.9.9 127.1 2130706433 0x7f.1 0177.0.0.1 0.0.0.0 LocalHost. app.localhost [::1] [::] \
                     [::ffff:127.0.0.1] [::127.0.0.1] [64:ff9b::7f00:1] [2002:7f00:1::] 169.254.7.7 [::ffff:169.254.7.7] \
                     [fe80::1] 224.0.0.1 255.255.255.255 [ff02::1]";
        for host in hosts.split(' ') {
            let result = AddressPolicy::default().parse_url(&format!("http://{host}:8080/"));
            assert!(matches!(result, Err(UrlError::Blocked(_))), "{host}: {result:?}");
        }
    }

    #[test]
    fn metadata_addresses_of_clouds_are_blocked() {
        let addresses = "169.254.169.254 168.63.129.16 ::ffff:168.63.129.16 100.100.100.200 100.96.0.96 192.0.0.192 \
                         fd00:ec2::254 fd20:ce::254 fd00:c1::a9fe:a9fe fd00:42::42 fd00:a9fe:a9fe::1 fd00:100::100:200";
        let permits = |address: &str| AddressPolicy::default().permits(address.parse().unwrap());
        for address in addresses.split(' ') {
            assert!(!permits(address), "{address}");
        }
        assert!(permits("168.63.129.17") && permits("fd00:42::43"));
    }

    #[test]
    fn own_listeners_are_blocked_even_if_allowed() {
        for (listen, url, is_blocked) in [
            ("10.0.0.5:6632", "http://10.0.0.5:6632/admin", true),
            ("10.0.0.5:6632", "http://[::ffff:10.0.0.5]:6632", true),
            ("10.0.0.5:443", "https://10.0.0.5", true),
            ("[2001:db8::5]:80", "http://[2001:db8::5]", true),
            ("127.0.0.1:6632", "http://0.0.0.0:6632", true),
            ("0.0.0.0:6632", "http://127.0.0.9:6632", true),
            ("[::]:6632", "http://localhost:6632", true),
            ("10.0.0.5:6632", "http://10.0.0.5:8080", false),
            ("10.0.0.5:6632", "http://10.0.0.6:6632", false),
            ("0.0.0.0:6632", "http://10.0.0.6:6632", false),
        ] {
            let mut policy = AddressPolicy::default();
            policy.allow("0.0.0.0/0").unwrap();
            policy.allow("::/0").unwrap();
            policy.deny_listener(listen.parse().unwrap());
            match policy.parse_url(url) {
                Err(UrlError::OwnListener(_)) => assert!(is_blocked, "{url}"),
                other => assert!(other.is_ok() && !is_blocked, "{url}"),
            }
        }
    }

    #[test]
    fn host_name_cannot_lead_to_an_own_listener() {
        let (mut policy, own) = (AddressPolicy::default(), "10.0.0.5:6632".parse().unwrap());
        policy.deny_listener(own);
        let resolve = |url| {
            let is_listen_port = policy.has_listen_port(&policy.parse_url(url).unwrap());
            policy.filter([own].into_iter(), is_listen_port)
        };
        assert_eq!(
            resolve("http://node.example:6632"),
            Err(UrlError::OwnListener(own.ip()))
        );
        assert_eq!(resolve("http://node.example"), Ok(vec![own]));
    }

    #[test]
    fn redaction_keeps_only_the_origin() {
        for (url, redacted) in [
            ("https://example.com/hooks/token", "https://example.com/***"),
            (
                "https://example.com:8443/?key=token",
                "https://example.com:8443/***",
            ),
            ("https://user:token@example.com/", "https://example.com/***"),
            ("http://[2001:db8::1]/#token", "http://[2001:db8::1]/***"),
            ("https://example.com/", "https://example.com/"),
            ("token", "***"),
        ] {
            assert_eq!(redact_url(url), redacted);
        }
    }

    #[test]
    fn only_plain_http_urls_are_accepted() {
        let error = |url: &str| AddressPolicy::default().parse_url(url).err();
        for url in [
            " HTTPS://Example.com/a?b ",
            "http://10.1.2.3",
            "http://[2001:db8::1]",
            "http://localhost.example",
        ] {
            assert_eq!(error(url), None, "{url}");
        }
        assert_eq!(error("ftp://example.com"), Some(UrlError::Scheme));
        assert_eq!(error("http://a:b@example.com"), Some(UrlError::Credentials));
        assert_eq!(error(&"a".repeat(URL_BYTES_MAX + 1)), Some(UrlError::TooLong));
        assert!(matches!(error("example.com"), Some(UrlError::Malformed(_))));
    }

    #[test]
    fn resolved_addresses_are_filtered_and_allow_beats_deny() {
        let mut policy = AddressPolicy::default();
        policy.deny("10.0.0.0/8").unwrap();
        policy.allow("10.1.0.0/16").unwrap();
        policy.allow("127.0.0.1").unwrap();
        assert!(policy.allow("10.0.0.0/33").is_err());
        let resolved =
            ["10.2.0.1:80", "127.0.0.2:80", "10.1.0.1:80", "127.0.0.1:80"].map(|text| text.parse().unwrap());
        assert_eq!(policy.filter(resolved.into_iter(), false).unwrap(), resolved[2..]);
        assert_eq!(
            policy.filter(resolved.into_iter().take(2), false),
            Err(UrlError::Blocked(resolved[0].ip()))
        );
    }
}
