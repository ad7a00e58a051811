//! The options of CLIENT TRACKING, and the commands that show or adjust them.

use std::collections::BTreeSet;

use pinion_io::collect::CollectTree as _;
use pinion_protocol::resp::{Encoder, Request};

use super::parse::{integer, is};
use super::{CommandError, text};

/// The prefixes of one client. Each is compared with all others, and with every changed key.
const PREFIXES_MAX: usize = 256;
/// The bytes of one prefix.
const PREFIX_BYTES_MAX: usize = 1 << 10;

const TOO_MANY_PREFIXES: &str =
    "ERR a client can track at most 256 prefixes of 1024 bytes each: use shorter prefixes";

/// How a client is told about changes to the keys that it caches.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tracking {
    /// The client that receives the invalidations instead, or 0.
    pub redirect: u64,
    /// Whether that client was found to be gone.
    pub is_redirect_broken: bool,
    /// Whether it hears of all keys with its prefixes, instead of those that it has read.
    pub is_broadcast: bool,
    /// In the order of the request until tracking is on, and sorted from then on.
    pub prefixes: Vec<Vec<u8>>,
    pub is_opt_in: bool,
    pub(crate) is_opt_out: bool,
    /// Whether its own writes cause no invalidation.
    pub is_no_loop: bool,
    /// Whether CLIENT CACHING applies to the current command.
    pub is_caching_given: bool,
}

impl Tracking {
    /// Parses CLIENT TRACKING. Returns `None` for OFF.
    pub fn parse<'a>(request: &Request<'a>) -> Result<Option<Self>, CommandError<'a>> {
        let (mut tracking, mut options) = (Self::default(), request.args(3));
        while let Some(option) = options.next() {
            match &option.to_ascii_lowercase()[..] {
                b"redirect" if let Some(id) = options.next() => {
                    if tracking.redirect != 0 {
                        return Err(CommandError::Text(
                            "ERR A client can only redirect to a single other client",
                        ));
                    }
                    let id = u64::try_from(integer(id)?).ok().filter(|&id| id > 0);
                    tracking.redirect = id.ok_or(CommandError::Text(Self::NO_SUCH_CLIENT))?;
                }
                b"prefix" if let Some(prefix) = options.next() => {
                    if prefix.len() > PREFIX_BYTES_MAX || tracking.prefixes.len() == PREFIXES_MAX {
                        return Err(CommandError::Unsupported(TOO_MANY_PREFIXES));
                    }
                    tracking.prefixes.push(prefix.to_vec());
                }
                b"bcast" => tracking.is_broadcast = true,
                b"optin" => tracking.is_opt_in = true,
                b"optout" => tracking.is_opt_out = true,
                b"noloop" => tracking.is_no_loop = true,
                _ => return Err(CommandError::Syntax),
            }
        }
        match request.arg(2) {
            mode if is(mode, "on") => Ok(Some(tracking)),
            mode if is(mode, "off") => Ok(None),
            _ => Err(CommandError::Syntax),
        }
    }

    pub const NO_SUCH_CLIENT: &str = "ERR The client ID you want redirect to does not exist";

    /// Combines these options with those in force. Fails with the text of the error reply.
    pub fn after(mut self, old: Option<&Self>) -> Result<Self, Vec<u8>> {
        if let Some(error) = self.conflict(old) {
            return Err(error.into());
        }
        let known = old.map_or(&[][..], |old| &old.prefixes);
        for (index, prefix) in self.prefixes.iter().enumerate() {
            let overlaps = |other: &&Vec<u8>| prefix.starts_with(other) || other.starts_with(prefix);
            let existing = known.iter().find(overlaps).map(|other| ("an existing", other));
            let provided =
                || self.prefixes[index + 1..].iter().find(overlaps).map(|other| ("another provided", other));
            if let Some((kind, other)) = existing.or_else(provided) {
                let middle = format!("' overlaps with {kind} prefix '");
                let end = b"'. Prefixes for a single client must not overlap.";
                return Err([b"ERR Prefix '", text(prefix), middle.as_bytes(), text(other), end].concat());
            }
        }
        if self.is_broadcast && self.prefixes.is_empty() {
            self.prefixes.push(Vec::new());
        }
        let prefixes: BTreeSet<Vec<u8>> = self.prefixes.drain(..).chain(known.iter().cloned()).collect_tree();
        if prefixes.len() > PREFIXES_MAX {
            return Err(TOO_MANY_PREFIXES.into());
        }
        let is_caching_given = old.is_some_and(|old| old.is_caching_given);
        Ok(Self { prefixes: prefixes.into_iter().collect(), is_caching_given, ..self })
    }

    fn conflict(&self, old: Option<&Self>) -> Option<&'static str> {
        Some(if !self.is_broadcast && !self.prefixes.is_empty() {
            "ERR PREFIX option requires BCAST mode to be enabled"
        } else if old.is_some_and(|old| old.is_broadcast != self.is_broadcast) {
            "ERR You can't switch BCAST mode on/off before disabling tracking for this client, and then \
             re-enabling it with a different mode."
        } else if self.is_broadcast && (self.is_opt_in || self.is_opt_out) {
            "ERR OPTIN and OPTOUT are not compatible with BCAST"
        } else if self.is_opt_in && self.is_opt_out {
            "ERR You can't specify both OPTIN mode and OPTOUT mode"
        } else if old.is_some_and(|old| self.is_opt_in && old.is_opt_out || self.is_opt_out && old.is_opt_in)
        {
            "ERR You can't switch OPTIN/OPTOUT mode before disabling tracking for this client, and then \
             re-enabling it with a different mode."
        } else {
            return None;
        })
    }

    /// Whether the keys that the current command reads are remembered.
    pub const fn remembers_reads(&self) -> bool {
        !self.is_broadcast && if self.is_caching_given { !self.is_opt_out } else { !self.is_opt_in }
    }
}

/// CLIENT CACHING YES | NO.
pub(super) fn caching(request: &Request<'_>, tracking: Option<&mut Tracking>, encoder: &mut Encoder<'_>) {
    let (yes, no) = (is(request.arg(2), "yes"), is(request.arg(2), "no"));
    let error = match tracking {
        None => {
            "ERR CLIENT CACHING can be called only when the client is in tracking mode with OPTIN or OPTOUT \
             mode enabled"
        }
        Some(tracking) if yes && tracking.is_opt_in || no && tracking.is_opt_out => {
            tracking.is_caching_given = true;
            return encoder.ok();
        }
        Some(_) if yes => "ERR CLIENT CACHING YES is only valid when tracking is enabled in OPTIN mode.",
        Some(_) if no => "ERR CLIENT CACHING NO is only valid when tracking is enabled in OPTOUT mode.",
        Some(_) => "ERR syntax error",
    };
    encoder.error(error.as_bytes());
}

/// The client that receives the invalidations: 0 for the client itself, and -1 without tracking.
pub fn redirect_of(tracking: Option<&Tracking>) -> i64 {
    tracking.map_or(-1, |tracking| tracking.redirect.cast_signed())
}

/// CLIENT TRACKINGINFO.
pub(super) fn info(tracking: Option<&Tracking>, encoder: &mut Encoder<'_>) {
    let off = Tracking::default();
    let options = tracking.unwrap_or(&off);
    let flags = [
        (if tracking.is_some() { "on" } else { "off" }, true),
        ("bcast", options.is_broadcast),
        ("optin", options.is_opt_in),
        ("caching-yes", options.is_opt_in && options.is_caching_given),
        ("optout", options.is_opt_out),
        ("caching-no", options.is_opt_out && options.is_caching_given),
        ("noloop", options.is_no_loop),
        ("broken_redirect", options.is_redirect_broken),
    ];
    let flags = flags.iter().filter(|(_, is_set)| *is_set);
    encoder.map(3);
    encoder.bulk(b"flags");
    encoder.set(flags.clone().count());
    flags.for_each(|(name, _)| encoder.bulk(name.as_bytes()));
    encoder.bulk(b"redirect");
    encoder.integer(redirect_of(tracking));
    encoder.bulk(b"prefixes");
    encoder.array(options.prefixes.len());
    options.prefixes.iter().for_each(|prefix| encoder.bulk(prefix));
}
