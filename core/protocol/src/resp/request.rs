//! A request as spans of the bytes it arrived in.

use smallvec::SmallVec;

/// Where one argument lies, relative to the start of its request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub(super) struct Span {
    pub(super) start: u32,
    pub(super) len: u32,
}

impl Span {
    pub(super) fn new(start: usize, len: usize) -> Span {
        let end = start.checked_add(len).expect("lengths are bounded by the request");
        assert!(u32::try_from(end).is_ok(), "a request is bounded far below 4 GiB");
        Span { start: start as u32, len: len as u32 }
    }
}

/// Room for the arguments of one request: one per core, reused for every request, so that parsing allocates nothing.
#[derive(Debug, Default)]
pub struct Arguments {
    pub(super) spans: Vec<Span>,
    /// Arguments of an inline request with quotes or escapes do not stand in the receive buffer as they are meant.
    pub(super) unquoted: Vec<u8>,
}

impl Arguments {
    /// Room for the usual request; it grows when a longer one comes.
    pub fn new() -> Arguments {
        Arguments { spans: Vec::with_capacity(16), unquoted: Vec::new() }
    }
}

/// One request: a name and its arguments, at least the name.
#[derive(Clone, Copy, Debug)]
pub struct Request<'a> {
    bytes: &'a [u8],
    spans: &'a [Span],
}

/// A copy of a request that outlives the receive buffer.
#[derive(Clone, Debug, Default)]
pub struct OwnedRequest {
    bytes: Vec<u8>,
    spans: SmallVec<Span, 6>,
}

impl From<&Request<'_>> for OwnedRequest {
    fn from(request: &Request<'_>) -> Self {
        let mut bytes = Vec::with_capacity(request.spans.iter().map(|span| span.len as usize).sum());
        let mut spans: SmallVec<Span, 6> = SmallVec::from(request.spans);
        for (span, argument) in spans.iter_mut().zip(request.args(0)) {
            span.start = bytes.len() as u32;
            bytes.extend_from_slice(argument);
        }
        Self { bytes, spans }
    }
}

impl OwnedRequest {
    /// The request whose arguments are `bytes`, cut at `ends`. There must be an argument.
    pub fn from_parts(bytes: Vec<u8>, ends: &[usize]) -> Self {
        let mut start = 0;
        let span = |&end: &usize| {
            let start = std::mem::replace(&mut start, end);
            Span::new(start, end - start)
        };
        Self { spans: ends.iter().map(span).collect(), bytes }
    }

    /// Removes all arguments, and keeps the memory. One must be pushed before the request is borrowed.
    #[inline]
    pub fn clear(&mut self) {
        self.bytes.clear();
        self.spans.clear();
    }

    /// Appends an argument.
    #[inline]
    pub fn push(&mut self, argument: &[u8]) {
        self.spans.push(Span::new(self.bytes.len(), argument.len()));
        self.bytes.extend_from_slice(argument);
    }

    /// Borrows the request.
    pub fn as_request(&self) -> Request<'_> {
        Request::new(&self.bytes, &self.spans)
    }

    /// The heap memory that it takes.
    pub fn bytes(&self) -> usize {
        self.bytes.len() + size_of_val(&self.spans[..])
    }
}

impl<'a> Request<'a> {
    pub(super) fn new(bytes: &'a [u8], spans: &'a [Span]) -> Request<'a> {
        debug_assert!(!spans.is_empty());
        Request { bytes, spans }
    }

    /// Count of arguments, the name included: at least 1.
    #[expect(clippy::len_without_is_empty, reason = "a request is never empty")]
    #[inline]
    pub fn len(&self) -> usize {
        self.spans.len()
    }

    /// The command's name as the client wrote it.
    #[inline]
    pub fn name(&self) -> &'a [u8] {
        self.arg(0)
    }

    /// Argument `index`; 0 is the name.
    ///
    /// # Panics
    /// If there is no such argument: commands check their arity first.
    #[inline]
    pub fn arg(&self, index: usize) -> &'a [u8] {
        let span = self.spans[index];
        &self.bytes[span.start as usize..span.start as usize + span.len as usize]
    }

    /// Argument `index`, if there are so many.
    pub fn get(&self, index: usize) -> Option<&'a [u8]> {
        (index < self.spans.len()).then(|| self.arg(index))
    }

    /// The request that begins at argument `first`, if there are so many: that of a command about another one.
    pub fn inner(&self, first: usize) -> Option<Request<'a>> {
        (first < self.spans.len()).then(|| Request { bytes: self.bytes, spans: &self.spans[first..] })
    }

    /// All of the request as it came, if its arguments were counted.
    #[inline]
    #[must_use]
    pub fn counted_bytes(&self) -> Option<&'a [u8]> {
        // No inline request begins with a star, and where quotes were removed the first argument stands at the beginning.
        (self.bytes.first() == Some(&b'*') && self.spans[0].start > 0).then_some(self.bytes)
    }

    /// All arguments from `first` on.
    pub fn args(&self, first: usize) -> impl ExactSizeIterator<Item = &'a [u8]> + Clone + use<'a> {
        let bytes = self.bytes;
        self.spans[first..]
            .iter()
            .map(move |span| &bytes[span.start as usize..span.start as usize + span.len as usize])
    }
}
