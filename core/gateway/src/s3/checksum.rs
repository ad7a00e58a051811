//! The checksums of objects and parts.

use base64::prelude::{BASE64_STANDARD, Engine as _};
use crc_fast::CrcAlgorithm;
use md5::{Digest as _, Md5};
use ring::digest;

use super::fault::{Code, Fault, Result};
use super::reply::Reply;
use super::request::Request;
use super::xml::Xml;
use crate::codec::{Field, stored};

pub const COMPOSITE: &str = "COMPOSITE";
pub const FULL_OBJECT: &str = "FULL_OBJECT";

/// The numbers are stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Algorithm {
    Crc32 = 1,
    Crc32c = 2,
    Crc64Nvme = 3,
    Sha1 = 4,
    Sha256 = 5,
}

impl Field for Option<Algorithm> {
    fn write(&self, out: &mut Vec<u8>) {
        out.push(self.map_or(0, |algorithm| algorithm as u8));
    }

    fn read(rest: &mut &[u8]) -> Option<Self> {
        match *rest.split_off_first()? {
            0 => Some(None),
            number => Algorithm::ALL.into_iter().find(|algorithm| *algorithm as u8 == number).map(Some),
        }
    }
}

impl Algorithm {
    const ALL: [Self; 5] = [Self::Crc32, Self::Crc32c, Self::Crc64Nvme, Self::Sha1, Self::Sha256];

    /// Its name, its header and the length of its result.
    const fn facts(self) -> (&'static str, &'static str, usize) {
        match self {
            Self::Crc32 => ("CRC32", "x-amz-checksum-crc32", 4),
            Self::Crc32c => ("CRC32C", "x-amz-checksum-crc32c", 4),
            Self::Crc64Nvme => ("CRC64NVME", "x-amz-checksum-crc64nvme", 8),
            Self::Sha1 => ("SHA1", "x-amz-checksum-sha1", 20),
            Self::Sha256 => ("SHA256", "x-amz-checksum-sha256", 32),
        }
    }

    pub const fn name(self) -> &'static str {
        self.facts().0
    }

    pub const fn header(self) -> &'static str {
        self.facts().1
    }

    pub const fn bytes(self) -> usize {
        self.facts().2
    }

    pub const fn crc(self) -> Option<CrcAlgorithm> {
        match self {
            Self::Crc32 => Some(CrcAlgorithm::Crc32IsoHdlc),
            Self::Crc32c => Some(CrcAlgorithm::Crc32Iscsi),
            Self::Crc64Nvme => Some(CrcAlgorithm::Crc64Nvme),
            Self::Sha1 | Self::Sha256 => None,
        }
    }

    /// Takes its name or that of its header.
    pub fn parse(text: &str) -> Result<Self> {
        let is_named = |algorithm: &Self| {
            [algorithm.name(), algorithm.header()].iter().any(|name| name.eq_ignore_ascii_case(text))
        };
        Self::ALL
            .into_iter()
            .find(is_named)
            .ok_or_else(|| Fault::unsupported(&format!("The checksum {text:.100}")))
    }

    /// The algorithm that a header names.
    pub fn named(request: &Request, header: &str) -> Result<Option<Self>> {
        request.header(header).map(Self::parse).transpose()
    }

    /// The checksum in the headers of a request.
    pub fn stated(request: &Request) -> Result<Option<(Self, &str)>> {
        let mut all = Self::ALL
            .into_iter()
            .filter_map(|algorithm| Some((algorithm, request.header(algorithm.header())?)));
        let first = all.next();
        Code::InvalidRequest
            .unless(all.next().is_none(), "Send only one x-amz-checksum- header")
            .map(|()| first)
    }
}

stored! {
    pub struct Checksum {
        /// `None` if there is no checksum.
        pub algorithm: Option<Algorithm>,
        pub value: Vec<u8>,
        /// The number of parts if it is a checksum of their checksums, or else 0.
        pub parts: u64,
    }
}

impl Checksum {
    /// Joins the checksums of parts, which come with their sizes.
    pub fn of_parts(algorithm: Algorithm, is_composite: bool, parts: &[(&Self, u64)]) -> Self {
        if let Some(crc) = algorithm.crc().filter(|_| !is_composite) {
            let append = |sum, (part, size): &(&Self, u64)| {
                let next = part.value.iter().fold(0, |number, &byte| number << 8 | u64::from(byte));
                if *size == 0 { sum } else { crc_fast::checksum_combine(crc, sum, next, *size) }
            };
            return Self::of_crc(algorithm, parts.iter().fold(0, append));
        }
        let mut hasher = Hasher::new(Some(algorithm));
        parts.iter().for_each(|(part, _)| hasher.update(&part.value));
        Self { parts: parts.len() as u64, ..hasher.finish().1 }
    }

    fn of_crc(algorithm: Algorithm, crc: u64) -> Self {
        Self {
            algorithm: Some(algorithm),
            value: crc.to_be_bytes()[8 - algorithm.bytes()..].to_vec(),
            parts: 0,
        }
    }

    fn text(&self) -> String {
        let text = BASE64_STANDARD.encode(&self.value);
        if self.parts == 0 { text } else { format!("{text}-{}", self.parts) }
    }

    /// The number of parts is optional in `text`.
    pub fn is(&self, algorithm: Algorithm, text: &str) -> bool {
        self.algorithm == Some(algorithm)
            && (text == self.text() || text == BASE64_STANDARD.encode(&self.value))
    }

    pub fn kind(&self) -> Option<&'static str> {
        self.algorithm.map(|_| if self.parts == 0 { FULL_OBJECT } else { COMPOSITE })
    }
}

impl Reply {
    pub fn checksum(self, checksum: &Checksum) -> Self {
        let Some((algorithm, kind)) = checksum.algorithm.zip(checksum.kind()) else { return self };
        self.header(algorithm.header(), checksum.text()).header("x-amz-checksum-type", kind)
    }
}

impl Xml {
    pub fn checksum(self, checksum: &Checksum) -> Self {
        let Some(algorithm) = checksum.algorithm else { return self };
        self.text(&format!("Checksum{}", algorithm.name()), checksum.text())
    }
}

/// Computes the MD5 for an ETag, and at most one checksum.
pub struct Hasher {
    pub algorithm: Option<Algorithm>,
    md5: Md5,
    crc: Option<crc_fast::Digest>,
    sha: Option<digest::Context>,
}

impl Hasher {
    pub fn new(algorithm: Option<Algorithm>) -> Self {
        let sha = match algorithm {
            Some(Algorithm::Sha1) => Some(&digest::SHA1_FOR_LEGACY_USE_ONLY),
            Some(Algorithm::Sha256) => Some(&digest::SHA256),
            _ => None,
        };
        let crc = algorithm.and_then(Algorithm::crc).map(crc_fast::Digest::new);
        Self { algorithm, md5: Md5::new(), crc, sha: sha.map(digest::Context::new) }
    }

    pub fn update(&mut self, bytes: &[u8]) {
        self.md5.update(bytes);
        self.crc.iter_mut().for_each(|crc| crc_fast::Digest::update(crc, bytes));
        self.sha.iter_mut().for_each(|sha| sha.update(bytes));
    }

    /// The MD5 and the checksum.
    pub fn finish(&self) -> (Vec<u8>, Checksum) {
        let checksum = match (self.algorithm, &self.crc, self.sha.clone()) {
            (Some(algorithm), Some(crc), _) => Checksum::of_crc(algorithm, crc_fast::Digest::finalize(crc)),
            (algorithm, _, Some(sha)) => {
                Checksum { algorithm, value: sha.finish().as_ref().to_vec(), parts: 0 }
            }
            _ => Checksum::default(),
        };
        (self.md5.clone().finalize().to_vec(), checksum)
    }
}
