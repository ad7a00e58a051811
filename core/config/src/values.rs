//! Parsers of single values. On invalid input, each returns a description of what it expected.

use std::net::IpAddr;

use pinion_io::collect::CollectTree as _;
use pinion_protocol::endpoint::HostName;

use super::{Kind, Setting};

/// A whole number within bounds.
pub fn parse_count(text: &str, min: u64, max: u64) -> Result<u64, String> {
    let expected = || format!("a whole number from {min} to {max}");
    text.trim().parse().ok().filter(|count| (min..=max).contains(count)).ok_or_else(expected)
}

/// Who may use a file, as redis-server writes it.
pub fn parse_mode(text: &str) -> Result<u32, String> {
    let expected = || "an octal mode, like 700 or 770; 0 uses the umask".to_owned();
    u32::from_str_radix(text.trim(), 8).ok().filter(|mode| *mode <= 0o777).ok_or_else(expected)
}

/// Host names and IP addresses, separated by commas or blanks.
pub fn parse_hosts(text: &str) -> Result<Vec<String>, String> {
    let host = |word: &str| match word.parse::<IpAddr>() {
        Ok(address) => Ok(address.to_string()),
        Err(_) => word.parse::<HostName>().map(String::from),
    };
    let hosts: Result<_, _> = text.split([',', ' ']).filter(|word| !word.is_empty()).map(host).collect();
    hosts.map_err(|_| "host names or IP addresses without ports, like db1.example.com,10.0.0.1".to_owned())
}

/// Microseconds, or -1 for never.
pub fn parse_micros(text: &str) -> Result<i64, String> {
    let expected = || "whole microseconds, or -1 for none".to_owned();
    text.trim().parse().ok().filter(|micros| *micros >= -1).ok_or_else(expected)
}

/// One of the words of a choice, in any case.
pub fn parse_choice(text: &str, setting: &Setting) -> Option<&'static str> {
    let Kind::Choice(words) = setting.kind else { return None };
    words.iter().copied().find(|word| word.eq_ignore_ascii_case(text.trim()))
}

pub fn parse_ip(text: &str) -> Result<std::net::IpAddr, String> {
    match text {
        "localhost" => Ok(super::LOOPBACK.address),
        text => text.parse().map_err(|_| "localhost or an IP address, like 127.0.0.1 or ::1".to_owned()),
    }
}

/// Yes or no.
pub fn parse_bool(text: &str) -> Result<bool, String> {
    match text.trim().to_lowercase().as_str() {
        "yes" | "true" | "on" | "1" => Ok(true),
        "no" | "false" | "off" | "0" => Ok(false),
        _ => Err("yes or no".to_owned()),
    }
}

/// Bytes with an optional unit, in any case, as redis-server reads them: `1mb` and `1MiB` are 1048576, `1m` is 1000000.
/// A number with a unit may have a fraction, which is rounded down to bytes. `Gi` is the Kubernetes form of `GiB`.
pub fn bytes(text: &str) -> Option<u64> {
    let lower = text.trim().to_lowercase();
    let digits = lower.trim_end_matches(|c: char| !c.is_ascii_digit());
    let factor: u64 = match lower[digits.len()..].trim_start() {
        "" | "b" => 1,
        "k" => 1_000,
        "m" => 1_000_000,
        "g" => 1_000_000_000,
        "t" => 1_000_000_000_000,
        "kb" | "ki" | "kib" => 1 << 10,
        "mb" | "mi" | "mib" => 1 << 20,
        "gb" | "gi" | "gib" => 1 << 30,
        "tb" | "ti" | "tib" => 1 << 40,
        _ => return None,
    };
    let (whole, fraction) = digits.split_once('.').filter(|_| factor > 1).unwrap_or((digits, ""));
    let scale = 10_u128.checked_pow(fraction.len().try_into().ok()?)?;
    let scaled = format!("{whole}{fraction}").parse::<u128>().ok().filter(|_| !fraction.starts_with('+'))?;
    (scaled.checked_mul(factor.into())? / scale).try_into().ok()
}

/// Bytes within bounds.
pub fn parse_bytes(text: &str, min: u64, max: u64) -> Result<u64, String> {
    bytes(text)
        .filter(|bytes| (min..=max).contains(bytes))
        .ok_or_else(|| format!("bytes from {} to {}, like 512MiB or 4GiB", show_bytes(min), show_bytes(max)))
}

/// Bytes, or none.
pub fn parse_memory(text: &str) -> Result<u64, String> {
    bytes(text).ok_or_else(|| "bytes, like 512mb or 4gb; 0 for no limit".to_owned())
}

/// Bytes for people: whole mebibytes from one on.
pub fn show_bytes(bytes: u64) -> String {
    match bytes {
        0..0x10_0000 => format!("{bytes}"),
        _ if bytes.is_multiple_of(1 << 30) => format!("{}GiB", bytes >> 30),
        _ => format!("{}MiB", bytes >> 20),
    }
}

/// A list of groups like `16,17`, each once.
pub fn parse_groups(text: &str) -> Result<Vec<u32>, String> {
    let expected = || "distinct group ids, like 16 or 16,17".to_owned();
    let numbers = text.split(',').map(|part| part.trim().parse::<u32>().map_err(|_| expected()));
    let groups = numbers.collect::<Result<Vec<u32>, String>>()?;
    let twice = groups.iter().collect_tree::<std::collections::BTreeSet<u32>>().len() < groups.len();
    if twice { Err(expected()) } else { Ok(groups) }
}

/// A list of CPUs like `0,2,4-7`, each once and available.
pub fn parse_cpus(text: &str, available: &[usize]) -> Result<Vec<usize>, String> {
    let expected = || {
        let names: Vec<String> = available.iter().map(usize::to_string).collect();
        format!("distinct CPUs from {} (like 0,1 or 0-3)", names.join(","))
    };
    let mut cpus = Vec::new();
    for part in text.split(',') {
        let (first, last) = part.split_once('-').unwrap_or((part, part));
        let number = |text: &str| text.trim().parse::<usize>().ok();
        let (first, last) = number(first).zip(number(last)).ok_or_else(expected)?;
        if first > last || last - first >= available.len() - cpus.len() {
            return Err(expected());
        }
        cpus.extend(first..=last);
    }
    let mut sorted = cpus.clone();
    sorted.sort_unstable();
    sorted.dedup();
    let sound = sorted.len() == cpus.len() && cpus.iter().all(|cpu| available.contains(cpu));
    if sound { Ok(cpus) } else { Err(expected()) }
}
