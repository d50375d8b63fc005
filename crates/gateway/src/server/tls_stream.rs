//! A TLS server stream that holds buffers only while bytes pass through it. `tokio-rustls` keeps 4 KiB for the input of
//! each idle connection. rustls still does all of TLS, and this file only moves bytes between it and the socket.

use std::future::poll_fn;
use std::io;
use std::mem::MaybeUninit;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use kindred_wire::net::Io;
use rustls::ServerConfig;
use rustls::server::UnbufferedServerConnection;
use rustls::unbuffered::{ConnectionState, EncodeError, EncodeTlsData, EncryptError, UnbufferedStatus};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::handshakes::Handshakes;

/// The most that one call reads or encrypts: the content of a full record.
const CHUNK_BYTES: usize = 16 * 1024;
/// The limit of an incomplete handshake message, as in rustls's buffered API.
const INCOMPLETE_BYTES_MAX: usize = 64 * 1024;

pub(super) struct TlsStream<T> {
    io: T,
    tls: UnbufferedServerConnection,
    /// Records that rustls has not consumed.
    incoming: Vec<u8>,
    /// Decrypted, but not yet read. The socket is read only while this is empty.
    plaintext: Vec<u8>,
    /// Records that the socket has not taken. A write is accepted only while this is empty.
    outgoing: Vec<u8>,
    input: Input,
    is_shut_down: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Input {
    Open,
    /// The client has sent `close_notify`.
    Closed,
    /// rustls has reported a fatal error, and must not be called again.
    Failed,
}

#[derive(Clone, Copy)]
enum Output<'a> {
    Nothing,
    Data(&'a [u8]),
    CloseNotify,
}

impl<T: Io> TlsStream<T> {
    pub(super) fn new(io: T, config: Arc<ServerConfig>) -> Result<Self, rustls::Error> {
        Ok(Self {
            io,
            tls: UnbufferedServerConnection::new(config)?,
            incoming: Vec::new(),
            plaintext: Vec::new(),
            outgoing: Vec::new(),
            input: Input::Open,
            is_shut_down: false,
        })
    }

    pub(super) async fn handshake(&mut self, handshakes: &Arc<Handshakes>) -> io::Result<()> {
        while self.tls.is_handshaking() {
            poll_fn(|cx| self.poll_receive(cx)).await?;
            let processed = match self.has_accepted_hello() {
                true => self.process(Output::Nothing),
                // This step signs and agrees on the key. It waits for no input, so no client can hold a turn.
                false => handshakes.run(|| self.process(Output::Nothing)).await,
            };
            // After an error, this sends the alert.
            let sent = poll_fn(|cx| self.poll_send(cx)).await;
            processed.and(sent)?;
        }
        Ok(())
    }

    pub(super) fn has_accepted_hello(&self) -> bool {
        self.tls.negotiated_cipher_suite().is_some()
    }

    pub(super) fn is_http2(&self) -> bool {
        self.tls.alpn_protocol() == Some(b"h2")
    }

    /// Lets rustls consume all complete records, and then encrypts `output`.
    fn process(&mut self, output: Output<'_>) -> io::Result<()> {
        while self.input != Input::Failed {
            let UnbufferedStatus { mut discard, state } = self.tls.process_tls_records(&mut self.incoming);
            let mut result = None;
            match state {
                Err(error) => return Err(self.fail(error)),
                Ok(ConnectionState::ReadTraffic(mut traffic)) => {
                    while let Some(record) = traffic.next_record() {
                        let record = record.map_err(io::Error::other)?;
                        self.plaintext.extend_from_slice(record.payload);
                        discard += record.discard;
                    }
                }
                Ok(ConnectionState::EncodeTlsData(record)) => encode(&mut self.outgoing, record)?,
                // `outgoing` keeps the order of the records.
                Ok(ConnectionState::TransmitTlsData(transmission)) => transmission.done(),
                Ok(ConnectionState::PeerClosed) => self.input = Input::Closed,
                Ok(ConnectionState::WriteTraffic(mut traffic)) => {
                    result = Some(encrypt(&mut self.outgoing, |space| match output {
                        Output::Nothing => Ok(0),
                        Output::Data(data) => traffic.encrypt(data, space),
                        Output::CloseNotify => traffic.queue_close_notify(space),
                    }));
                }
                Ok(_) if matches!(output, Output::Data(_)) => result = Some(Err(io::ErrorKind::BrokenPipe.into())),
                Ok(_) => result = Some(Ok(())),
            }
            consume(&mut self.incoming, discard);
            if let Some(result) = result {
                return result;
            }
        }
        Err(io::ErrorKind::ConnectionAborted.into())
    }

    /// Collects the alert that tells the client why.
    fn fail(&mut self, error: rustls::Error) -> io::Error {
        self.input = Input::Failed;
        while self.tls.wants_write()
            && let Ok(ConnectionState::EncodeTlsData(record)) = self.tls.process_tls_records(&mut self.incoming).state
        {
            let _ = encode(&mut self.outgoing, record);
        }
        io::Error::new(io::ErrorKind::InvalidData, error)
    }

    fn poll_receive(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.input != Input::Open {
            return Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into()));
        }
        if self.incoming.len() >= INCOMPLETE_BYTES_MAX {
            return Poll::Ready(Err(io::Error::new(io::ErrorKind::InvalidData, "a TLS message is too large")));
        }
        let mut space = [MaybeUninit::uninit(); CHUNK_BYTES];
        let mut received = ReadBuf::uninit(&mut space);
        ready!(Pin::new(&mut self.io).poll_read(cx, &mut received))?;
        self.incoming.extend_from_slice(received.filled());
        // An end without `close_notify` could be a truncation.
        Poll::Ready(if received.filled().is_empty() { Err(io::ErrorKind::UnexpectedEof.into()) } else { Ok(()) })
    }

    fn poll_send(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.outgoing.is_empty() {
            match ready!(Pin::new(&mut self.io).poll_write(cx, &self.outgoing))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                count => consume(&mut self.outgoing, count),
            }
        }
        Pin::new(&mut self.io).poll_flush(cx)
    }
}

/// Removes the first `count` bytes, and frees the buffer if none remain.
fn consume(buffer: &mut Vec<u8>, count: usize) {
    buffer.drain(..count);
    if buffer.is_empty() {
        *buffer = Vec::new();
    }
}

fn encode<Side>(outgoing: &mut Vec<u8>, mut record: EncodeTlsData<'_, Side>) -> io::Result<()> {
    match record.encode(&mut []) {
        Err(EncodeError::InsufficientSize(size)) => append(outgoing, size.required_size, |space| record.encode(space)),
        other => other.map(drop).map_err(io::Error::other),
    }
}

fn encrypt(outgoing: &mut Vec<u8>, mut write: impl FnMut(&mut [u8]) -> Result<usize, EncryptError>) -> io::Result<()> {
    match write(&mut []) {
        Err(EncryptError::InsufficientSize(size)) => append(outgoing, size.required_size, write),
        other => other.map(drop).map_err(io::Error::other),
    }
}

fn append<E: std::error::Error + Send + Sync + 'static>(
    buffer: &mut Vec<u8>,
    size: usize,
    write: impl FnOnce(&mut [u8]) -> Result<usize, E>,
) -> io::Result<()> {
    let start = buffer.len();
    buffer.resize(start + size, 0);
    let written = write(&mut buffer[start..]);
    buffer.truncate(start + written.as_ref().unwrap_or(&0));
    written.map(drop).map_err(io::Error::other)
}

impl<T: Io> AsyncRead for TlsStream<T> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        while self.plaintext.is_empty() && self.input != Input::Closed {
            ready!(self.poll_receive(cx))?;
            if let Err(error) = self.process(Output::Nothing) {
                let _alert = self.poll_send(cx);
                return Poll::Ready(Err(error));
            }
        }
        let count = self.plaintext.len().min(buf.remaining());
        buf.put_slice(&self.plaintext[..count]);
        consume(&mut self.plaintext, count);
        Poll::Ready(Ok(()))
    }
}

impl<T: Io> AsyncWrite for TlsStream<T> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        ready!(self.poll_send(cx))?;
        let chunk = &buf[..buf.len().min(CHUNK_BYTES)];
        Poll::Ready(self.process(Output::Data(chunk)).map(|()| chunk.len()))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_send(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if !std::mem::replace(&mut self.is_shut_down, true) {
            self.process(Output::CloseNotify)?;
        }
        ready!(self.poll_send(cx))?;
        Pin::new(&mut self.io).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use kindred_test_support::fuzz;
    use rustls::pki_types::PrivateKeyDer;
    use rustls::version::{TLS12, TLS13};
    use rustls::{ClientConfig, ClientConnection, RootCertStore, SupportedProtocolVersion};
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, duplex};
    use tokio_rustls::{TlsConnector, client};

    use super::*;

    fn configs(version: &'static SupportedProtocolVersion) -> (Arc<ServerConfig>, ClientConfig) {
        let issued = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
        let key = PrivateKeyDer::Pkcs8(issued.signing_key.serialize_der().into());
        let mut roots = RootCertStore::empty();
        roots.add(issued.cert.der().clone()).unwrap();
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let server = ServerConfig::builder_with_provider(provider.clone()).with_safe_default_protocol_versions();
        let server = server.unwrap().with_no_client_auth().with_single_cert(vec![issued.cert.der().clone()], key);
        let client = ClientConfig::builder_with_provider(provider).with_protocol_versions(&[version]);
        (Arc::new(server.unwrap()), client.unwrap().with_root_certificates(roots).with_no_client_auth())
    }

    /// The client's bytes arrive in pieces of at most `piece_bytes`, and its records have at most `record_bytes`.
    async fn connect(
        version: &'static SupportedProtocolVersion,
        piece_bytes: usize,
        record_bytes: Option<usize>,
    ) -> (TlsStream<impl Io>, client::TlsStream<impl Io>) {
        let (server, mut client) = configs(version);
        client.max_fragment_size = record_bytes;
        let (server_input, client_output) = duplex(piece_bytes);
        let (client_input, server_output) = duplex(4_096);
        let mut server = TlsStream::new(tokio::io::join(server_input, server_output), server).unwrap();
        let io = tokio::io::join(client_input, client_output);
        let client = TlsConnector::from(Arc::new(client)).connect("localhost".try_into().unwrap(), io);
        let handshakes = Handshakes::new(1);
        let ((), client) = tokio::try_join!(server.handshake(&handshakes), client).unwrap();
        (server, client)
    }

    async fn transfer(from: &mut impl Io, to: &mut impl Io, length: usize) {
        let sent: Vec<u8> = (0..=250).cycle().take(length).collect();
        let mut received = vec![0; length];
        let send = async {
            from.write_all(&sent).await?;
            from.flush().await
        };
        tokio::try_join!(send, to.read_exact(&mut received)).unwrap();
        assert!(sent == received);
    }

    #[tokio::test]
    async fn bytes_pass_however_they_are_cut_and_leave_no_buffer() {
        let cases = [
            (&TLS13, 1, None),
            (&TLS13, 7, Some(32)),
            (&TLS13, 1_000, Some(64)),
            (&TLS13, 100_000, None),
            (&TLS12, 7, Some(32)),
            (&TLS12, 100_000, None),
        ];
        for (version, piece_bytes, record_bytes) in cases {
            let (mut server, mut client) = connect(version, piece_bytes, record_bytes).await;
            for length in [1, CHUNK_BYTES, 70_000] {
                transfer(&mut client, &mut server, length).await;
                transfer(&mut server, &mut client, length).await;
                assert_eq!([&server.incoming, &server.plaintext, &server.outgoing].map(Vec::capacity), [0; 3]);
                if version == &TLS13 {
                    client.get_mut().1.refresh_traffic_keys().unwrap();
                }
            }
            let mut rest = Vec::new();
            tokio::try_join!(client.shutdown(), server.read_to_end(&mut rest)).unwrap();
            transfer(&mut server, &mut client, 1).await;
            tokio::try_join!(server.shutdown(), client.read_to_end(&mut rest)).unwrap();
            assert!(rest.is_empty());
        }
    }

    #[tokio::test]
    async fn a_client_that_does_not_read_holds_one_record_and_its_loss_is_an_error() {
        let (mut server, client) = connect(&TLS13, 1_000, None).await;
        assert!(server.write_all(&vec![0; 100_000]).now_or_never().is_none());
        assert!(server.outgoing.len() <= CHUNK_BYTES);
        drop(client);
        assert_eq!(server.read(&mut [0]).await.unwrap_err().kind(), io::ErrorKind::UnexpectedEof);
    }

    #[tokio::test]
    async fn a_damaged_record_gets_an_alert_and_ends_the_stream() {
        let (mut server, mut client) = connect(&TLS13, 1_000, None).await;
        client.get_mut().0.write_all(&[&[23, 3, 3, 0, 32][..], &[0; 32]].concat()).await.unwrap();
        assert_eq!(server.read_u8().await.unwrap_err().kind(), io::ErrorKind::InvalidData);
        assert!(server.read_u8().await.is_err() && server.write_u8(1).await.is_err());
        assert!(client.read_u8().await.unwrap_err().to_string().contains("BadRecordMac"));
    }

    /// The error of a handshake whose client sends only `input`.
    async fn handshake_error(config: &Arc<ServerConfig>, input: &[u8]) -> io::Error {
        let (near, mut far) = duplex(input.len() + CHUNK_BYTES);
        far.write_all(input).await.unwrap();
        far.shutdown().await.unwrap();
        TlsStream::new(near, config.clone()).unwrap().handshake(&Handshakes::new(1)).await.unwrap_err()
    }

    #[tokio::test]
    async fn damaged_and_endless_hellos_fail() {
        let (server, mut client) = configs(&TLS13);
        let hellos = [None, Some(64)].map(|record_bytes| {
            client.max_fragment_size = record_bytes;
            let mut client = ClientConnection::new(client.clone().into(), "localhost".try_into().unwrap()).unwrap();
            let mut hello = Vec::new();
            client.write_tls(&mut hello).unwrap();
            hello
        });
        let mut inputs = Vec::new();
        fuzz::run(1, hellos.into(), 1_000, |input| inputs.push(input.to_vec()));
        for input in inputs {
            handshake_error(&server, &input).await;
        }
        // A message of 65,000 bytes, in records of one byte.
        let endless = [vec![22, 3, 1, 0, 4, 1, 0, 0xfd, 0xe8], [22, 3, 1, 0, 1, 0].repeat(20_000)].concat();
        assert_eq!(handshake_error(&server, &endless).await.to_string(), "a TLS message is too large");
    }
}
