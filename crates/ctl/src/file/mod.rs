//! Export files (docs/reference/file-formats.md): length-delimited `kindred.admin.v1.ExportFrame` messages, starting
//! with a header and ending with a trailer of counts and a checksum. Files are streamed frame by frame.

use std::fs::{File, OpenOptions};
use std::io::{BufReader, BufWriter, Read as _, Seek as _, SeekFrom, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use kindred_wire::pb::admin::v1 as pb;
use kindred_wire::pb::admin::v1::export_frame::Frame;
use prost::Message as _;
use ring::digest::{Context, SHA256};

pub const FORMAT: u32 = 1;
/// Maximum size of a frame, far larger than a page of accounts.
const FRAME_BYTES_MAX: usize = 16 * 1024 * 1024;
/// Maximum size of a frame's varint length prefix.
const LENGTH_BYTES_MAX: usize = 4;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("{path}: {error}")]
    Io { path: PathBuf, error: std::io::Error },
    #[error("{path}: corrupt or not an export file: {problem} at byte {offset}")]
    Corrupt {
        path: PathBuf,
        problem: &'static str,
        /// Start of the frame.
        offset: u64,
    },
    /// The file ends before its trailer.
    #[error("{path}: incomplete export; finish it with `kindred ctl export --out {path} --resume`")]
    Incomplete { path: PathBuf },
}

fn io_error(path: &Path) -> impl Fn(std::io::Error) -> Error {
    move |error| Error::Io { path: path.to_owned(), error }
}

/// How much of a file has been read or written.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Extent {
    /// Live accounts.
    pub accounts: u64,
    pub deleted: u64,
    /// Ids that have void logins and no account.
    pub revoked: u64,
    /// Whether a node that does not export deleted accounts served any page.
    pub omits_deleted: bool,
    /// The instance of the source cluster; `None` before the first page.
    pub instance: Option<u32>,
    /// Accounts skipped because of their size.
    pub too_large: u64,
    /// Where the export resumes.
    pub cursor: Option<pb::Cursor>,
    /// End of the last complete frame.
    pub offset: u64,
    /// Whether the trailer is present.
    pub is_complete: bool,
}

impl Extent {
    fn add(&mut self, reply: &pb::ExportAccountsReply) {
        self.accounts += reply.accounts.len() as u64;
        self.deleted += reply.deleted_accounts.len() as u64;
        self.revoked += reply.revoked_logins.len() as u64;
        self.omits_deleted |= !reply.includes_deleted;
        self.instance = Some(reply.instance);
        self.too_large += reply.too_large.len() as u64;
        self.cursor.clone_from(&reply.cursor);
    }
}

pub struct Reader {
    path: PathBuf,
    input: BufReader<File>,
    hash: Context,
    pub extent: Extent,
    pub header: pb::ExportHeader,
}

pub enum Next {
    Accounts(Box<pb::ExportAccountsReply>),
    /// The end of a complete file.
    End,
    /// The file ends before its trailer.
    Truncated,
}

impl Reader {
    pub fn open(path: &Path) -> Result<Self, Error> {
        let input = BufReader::with_capacity(1 << 20, File::open(path).map_err(io_error(path))?);
        let extent = Extent::default();
        let header = pb::ExportHeader::default();
        let mut reader = Self { path: path.to_owned(), input, hash: Context::new(&SHA256), extent, header };
        match reader.frame()? {
            Some((Frame::Header(header), bytes)) if header.format == FORMAT => {
                reader.consume(&bytes);
                reader.header = header;
                Ok(reader)
            }
            Some((Frame::Header(_), _)) => Err(reader.corrupt("unsupported format version")),
            _ => Err(reader.corrupt("missing header")),
        }
    }

    pub fn next(&mut self) -> Result<Next, Error> {
        if self.extent.is_complete {
            return Ok(Next::End);
        }
        match self.frame()? {
            None => Ok(Next::Truncated),
            Some((Frame::Accounts(reply), bytes)) => {
                self.consume(&bytes);
                self.extent.add(&reply);
                Ok(Next::Accounts(Box::new(reply)))
            }
            Some((Frame::Trailer(trailer), bytes)) => {
                let sha256 = self.hash.clone().finish();
                let expected = (trailer.accounts, trailer.too_large, &trailer.sha256[..]);
                if expected != (self.extent.accounts, self.extent.too_large, sha256.as_ref()) {
                    return Err(self.corrupt("checksum or count mismatch in the trailer"));
                }
                self.extent.offset += bytes.len() as u64;
                self.extent.is_complete = true;
                match self.frame()? {
                    None if self.extent.offset == self.len()? => Ok(Next::End),
                    _ => Err(self.corrupt("data after the trailer")),
                }
            }
            Some((Frame::Header(_), _)) => Err(self.corrupt("duplicate header")),
        }
    }

    pub fn read_all(mut self) -> Result<Extent, Error> {
        while let Next::Accounts(_) = self.next()? {}
        Ok(self.extent)
    }

    pub fn len(&self) -> Result<u64, Error> {
        let metadata = self.input.get_ref().metadata();
        metadata.map(|m| m.len()).map_err(io_error(&self.path))
    }

    fn consume(&mut self, bytes: &[u8]) {
        self.hash.update(bytes);
        self.extent.offset += bytes.len() as u64;
    }

    fn corrupt(&self, problem: &'static str) -> Error {
        Error::Corrupt { path: self.path.clone(), problem, offset: self.extent.offset }
    }

    /// Returns the next frame and its raw bytes including the length prefix, or `None` if the file ends first.
    fn frame(&mut self) -> Result<Option<(Frame, Vec<u8>)>, Error> {
        let mut bytes = Vec::new();
        while bytes.last().is_none_or(|last| last & 0x80 != 0) {
            if bytes.len() == LENGTH_BYTES_MAX {
                return Err(self.corrupt("invalid frame length"));
            }
            let mut byte = [0];
            if !self.fill(&mut byte)? {
                return Ok(None);
            }
            bytes.push(byte[0]);
        }
        let head = bytes.len();
        let length = prost::decode_length_delimiter(&bytes[..]).map_err(|_| self.corrupt("invalid frame length"))?;
        if length > FRAME_BYTES_MAX {
            return Err(self.corrupt("invalid frame length"));
        }
        bytes.resize(head + length, 0);
        let (_, body) = bytes.split_at_mut(head);
        if !self.fill(body)? {
            return Ok(None);
        }
        let frame = pb::ExportFrame::decode(&bytes[head..]).ok().and_then(|frame| frame.frame);
        frame.map(|frame| Some((frame, bytes))).ok_or_else(|| self.corrupt("invalid frame"))
    }

    /// Returns false if the file ends before `buffer` is full.
    fn fill(&mut self, buffer: &mut [u8]) -> Result<bool, Error> {
        match self.input.read_exact(buffer) {
            Ok(()) => Ok(true),
            Err(error) if error.kind() == std::io::ErrorKind::UnexpectedEof => Ok(false),
            Err(error) => Err(io_error(&self.path)(error)),
        }
    }
}

pub struct Writer {
    path: PathBuf,
    output: BufWriter<File>,
    hash: Context,
    pub extent: Extent,
}

impl Writer {
    /// Creates a file and writes its header. Fails if `path` exists.
    pub fn create(path: &Path, header: pb::ExportHeader) -> Result<Self, Error> {
        let options = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path);
        let file = options.map_err(io_error(path))?;
        let output = BufWriter::with_capacity(1 << 20, file);
        let hash = Context::new(&SHA256);
        let mut writer = Self { path: path.to_owned(), output, hash, extent: Extent::default() };
        writer.write(Frame::Header(header))?;
        writer.flush()?;
        Ok(writer)
    }

    /// Reopens a file and truncates it after the last complete frame.
    pub fn resume(path: &Path) -> Result<Self, Error> {
        let mut reader = Reader::open(path)?;
        while let Next::Accounts(_) = reader.next()? {}
        let Reader { hash, extent, .. } = reader;
        let mut file = OpenOptions::new().write(true).open(path).map_err(io_error(path))?;
        file.set_len(extent.offset).map_err(io_error(path))?;
        file.seek(SeekFrom::End(0)).map_err(io_error(path))?;
        Ok(Self { path: path.to_owned(), output: BufWriter::with_capacity(1 << 20, file), hash, extent })
    }

    pub fn add(&mut self, reply: pb::ExportAccountsReply) -> Result<(), Error> {
        self.extent.add(&reply);
        self.write(Frame::Accounts(reply))
    }

    pub fn finish(&mut self) -> Result<(), Error> {
        let sha256 = self.hash.clone().finish().as_ref().to_vec().into();
        let accounts = self.extent.accounts;
        let too_large = self.extent.too_large;
        self.write(Frame::Trailer(pb::ExportTrailer { accounts, too_large, sha256 }))?;
        self.extent.is_complete = true;
        self.flush()?;
        self.output.get_ref().sync_all().map_err(io_error(&self.path))
    }

    /// Flushes to the operating system without syncing.
    pub fn flush(&mut self) -> Result<(), Error> {
        self.output.flush().map_err(io_error(&self.path))
    }

    fn write(&mut self, frame: Frame) -> Result<(), Error> {
        let bytes = pb::ExportFrame { frame: Some(frame) }.encode_length_delimited_to_vec();
        self.output.write_all(&bytes).map_err(io_error(&self.path))?;
        self.hash.update(&bytes);
        self.extent.offset += bytes.len() as u64;
        Ok(())
    }
}

#[cfg(test)]
pub(crate) mod tests;
