//! Decodes fuzzer bytes into numbers and chunks. Reads past the end return zero or an empty slice,
//! so every input is valid.

/// The unread part of an input.
pub struct Input<'a>(&'a [u8]);

impl<'a> Input<'a> {
    /// Starts reading at the beginning of `bytes`.
    pub fn new(bytes: &'a [u8]) -> Input<'a> {
        Input(bytes)
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn byte(&mut self) -> u8 {
        self.bytes(1).first().copied().unwrap_or(0)
    }

    pub fn bool(&mut self) -> bool {
        self.byte() & 1 == 1
    }

    pub fn u16(&mut self) -> u16 {
        u16::from(self.byte()) << 8 | u16::from(self.byte())
    }

    pub fn u64(&mut self) -> u64 {
        (0..8).fold(0, |number, _| number << 8 | u64::from(self.byte()))
    }

    /// Reads a number. Small values and integer boundaries take one byte; any other takes nine.
    pub fn number(&mut self) -> i64 {
        match self.byte() {
            byte @ 0..200 => i64::from(byte) - 8,
            200 => i64::MAX,
            201 => i64::MIN,
            202 => i64::from(i32::MAX),
            203 => i64::from(i32::MIN),
            204 => i64::MAX - 1,
            205 => 1 << 32,
            _ => self.u64().cast_signed(),
        }
    }

    /// One of `choices`.
    pub fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[usize::from(self.byte()) % choices.len()]
    }

    /// Reads `count` bytes, or fewer at the end of the input.
    pub fn bytes(&mut self, count: usize) -> &'a [u8] {
        let (first, rest) = self.0.split_at(count.min(self.0.len()));
        self.0 = rest;
        first
    }

    /// Reads a length-prefixed chunk. The length is one byte, or 255 followed by a `u16`.
    pub fn chunk(&mut self) -> &'a [u8] {
        let count = match self.byte() {
            255 => usize::from(self.u16()),
            short => usize::from(short),
        };
        self.bytes(count)
    }

    /// Reads all remaining bytes.
    pub fn rest(&mut self) -> &'a [u8] {
        self.bytes(self.0.len())
    }
}
