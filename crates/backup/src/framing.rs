//! The plaintext of a backup: a preamble, then frames that are authenticated one by one.
//!
//! ```text
//!   "kindred-backup\n" ‖ version (4) ‖ name frame ‖ message frames ‖ end frame
//!   frame = kind (1) ‖ length (4) ‖ payload ‖ tag (32)
//!   tag   = HMAC-SHA-256(key, the previous tag or the preamble ‖ kind ‖ length ‖ payload)
//! ```
//!
//! **Invariant:** no message is decompressed or returned before its tag was checked. The tags form a chain that starts
//! with the file's name, so frames cannot be reordered, dropped or taken from another backup.

use std::io::{Read, Write};

use bytes::Bytes;
use flate2::write::DeflateEncoder;
use flate2::{Compression, bufread::DeflateDecoder};
use ring::hmac;

use crate::{Error, MESSAGE_BYTES_MAX, Name, PartName};

const MAGIC: &[u8; 15] = b"kindred-backup\n";
/// The version of a backup that is one file.
pub(crate) const SINGLE_FILE: u32 = 1;
/// The version of a manifest and its parts.
pub(crate) const PER_SHARD: u32 = 2;
const TAG_BYTES: usize = 32;
/// DEFLATE makes random data slightly larger.
const PAYLOAD_BYTES_MAX: usize = MESSAGE_BYTES_MAX + MESSAGE_BYTES_MAX / 8;

/// The last tag of a file, which depends on all its content.
pub(crate) type Checksum = [u8; TAG_BYTES];

const NAME: u8 = 1;
const MESSAGE: u8 = 2;
const END: u8 = 3;

/// Parses a decrypted backup **without checking its tags**, so that a fuzzer can reach every branch.
pub fn parse_unauthenticated(plaintext: &[u8]) -> Result<(Name, impl Iterator<Item = Result<Bytes, Error>>), Error> {
    let (name, frames) = FrameReader::open(plaintext, None)?;
    Ok((name.parse().map_err(|_| Error::damaged("it does not start with a backup's name"))?, frames))
}

fn preamble(version: u32) -> Vec<u8> {
    [MAGIC.as_slice(), &version.to_be_bytes()].concat()
}

pub(crate) struct FrameWriter<W> {
    output: W,
    key: hmac::Key,
    previous: Vec<u8>,
}

impl<W: Write> FrameWriter<W> {
    pub(crate) fn create(mut output: W, key: hmac::Key, version: u32, name: &str) -> Result<Self, Error> {
        output.write_all(&preamble(version))?;
        let mut writer = Self { output, key, previous: preamble(version) };
        writer.frame(NAME, name.as_bytes())?;
        Ok(writer)
    }

    pub(crate) fn message(&mut self, message: &[u8]) -> Result<(), Error> {
        if message.len() > MESSAGE_BYTES_MAX {
            let bytes = message.len();
            return Err(Error::Failed(format!("a message has {bytes} bytes, but the limit is {MESSAGE_BYTES_MAX}")));
        }
        let mut encoder = DeflateEncoder::new(Vec::new(), Compression::new(3));
        encoder.write_all(message)?;
        self.frame(MESSAGE, &encoder.finish()?)
    }

    pub(crate) fn finish(mut self) -> Result<(W, Checksum), Error> {
        self.frame(END, &[])?;
        Ok((self.output, read_array(&mut self.previous.as_slice())?))
    }

    fn frame(&mut self, kind: u8, payload: &[u8]) -> Result<(), Error> {
        let length = (payload.len() as u32).to_be_bytes();
        let mut context = hmac::Context::with_key(&self.key);
        context.update(&self.previous);
        for part in [[kind].as_slice(), length.as_slice(), payload] {
            context.update(part);
            self.output.write_all(part)?;
        }
        self.previous = context.sign().as_ref().to_vec();
        Ok(self.output.write_all(&self.previous)?)
    }
}

/// Yields the messages. It ends without an error only if the whole input was intact.
pub(crate) struct FrameReader<R> {
    input: R,
    key: Option<hmac::Key>,
    pub(crate) version: u32,
    /// The latest tag.
    pub(crate) previous: Vec<u8>,
    is_done: bool,
}

impl<R: Read> FrameReader<R> {
    /// Returns the name under which the file was saved, and its messages.
    pub(crate) fn open(mut input: R, key: Option<hmac::Key>) -> Result<(String, Self), Error> {
        if read_array::<15>(&mut input)? != *MAGIC {
            return Err(Error::damaged("its content is not a Kindred backup"));
        }
        let version = u32::from_be_bytes(read_array(&mut input)?);
        if ![SINGLE_FILE, PER_SHARD].contains(&version) {
            return Err(Error::UnknownVersion(version));
        }
        let mut reader = Self { input, key, version, previous: preamble(version), is_done: false };
        let (kind, payload) = reader.frame()?;
        let name = std::str::from_utf8(&payload).ok().filter(|_| kind == NAME);
        let name = name.filter(|name| name.parse::<Name>().is_ok() || PartName::parse(name).is_some());
        Ok((name.ok_or_else(|| Error::damaged("it does not start with its name"))?.to_owned(), reader))
    }

    fn frame(&mut self) -> Result<(u8, Bytes), Error> {
        let head @ [kind, length @ ..] = read_array::<5>(&mut self.input)?;
        let length = u32::from_be_bytes(length) as usize;
        if length > PAYLOAD_BYTES_MAX {
            return Err(Error::Damaged(format!("a frame has {length} bytes, but the limit is {PAYLOAD_BYTES_MAX}")));
        }
        let mut signed = [self.previous.as_slice(), &head].concat();
        let start = signed.len();
        // Grows with the bytes that arrive, not with the length that is claimed.
        if self.input.by_ref().take(length as u64).read_to_end(&mut signed)? < length {
            return Err(Error::damaged("it ends early"));
        }
        let tag = read_array::<TAG_BYTES>(&mut self.input)?;
        if self.key.as_ref().is_some_and(|key| hmac::verify(key, &signed, &tag).is_err()) {
            return Err(Error::damaged("it was not written with the secret backup key"));
        }
        self.previous = tag.to_vec();
        Ok((kind, Bytes::from(signed).slice(start..)))
    }

    fn message(&mut self) -> Result<Option<Bytes>, Error> {
        match self.frame()? {
            (MESSAGE, payload) => decompress(&payload).map(Some),
            (END, payload) if payload.is_empty() => match self.input.read(&mut [0])? {
                0 => Ok(None),
                _ => Err(Error::damaged("it continues after its end")),
            },
            (kind, _) => Err(Error::Damaged(format!("it has an unexpected frame of kind {kind}"))),
        }
    }
}

impl<R: Read> Iterator for FrameReader<R> {
    type Item = Result<Bytes, Error>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.is_done {
            return None;
        }
        let item = self.message().transpose();
        self.is_done = !matches!(item, Some(Ok(_)));
        item
    }
}

fn read_array<const N: usize>(input: &mut impl Read) -> Result<[u8; N], Error> {
    let mut bytes = [0; N];
    input.read_exact(&mut bytes)?;
    Ok(bytes)
}

fn decompress(payload: &[u8]) -> Result<Bytes, Error> {
    let mut message = Vec::new();
    match DeflateDecoder::new(payload).take(MESSAGE_BYTES_MAX as u64 + 1).read_to_end(&mut message) {
        Ok(length) if length <= MESSAGE_BYTES_MAX => Ok(message.into()),
        Ok(_) => Err(Error::Damaged(format!("a message has more than {MESSAGE_BYTES_MAX} bytes"))),
        Err(_) => Err(Error::damaged("a message does not decompress")),
    }
}
