//! A server's TLS stream that holds no buffer while it is idle, as nearly all devices' connections are. The stream of
//! `tokio-rustls` keeps 4 KiB. The protocol is still that of `rustls`; this file only moves its bytes.

use std::future::poll_fn;
use std::io::{self, ErrorKind};
use std::mem::MaybeUninit;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::{Buf as _, BytesMut};
use rustls::ServerConfig;
use rustls::server::UnbufferedServerConnection;
use rustls::unbuffered::{ConnectionState, EncodeError, EncryptError, UnbufferedStatus};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _, ReadBuf};

use super::handshakes::Handshakes;

/// The most that one read or write takes, which is the payload of a full record.
const CHUNK_BYTES: usize = 16 * 1024;
/// Bounds a handshake message that arrives in many records. The buffered connections of `rustls` have the same limit.
const INCOMING_BYTES_MAX: usize = 64 * 1024;

pub(super) struct TlsStream<T> {
    io: T,
    tls: UnbufferedServerConnection,
    /// An incomplete record or handshake message.
    incoming: BytesMut,
    /// Nothing more is received until this has been read.
    plaintext: BytesMut,
    /// Nothing more is written until these records have been sent.
    outgoing: BytesMut,
    status: Status,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Status {
    Open,
    PeerClosed,
    /// `rustls` must not be given any more input.
    Failed,
}

/// What to encrypt once the input has been processed.
#[derive(Clone, Copy)]
enum Output<'a> {
    Nothing,
    Data(&'a [u8]),
    CloseNotify,
}

impl<T: AsyncRead + AsyncWrite + Unpin> TlsStream<T> {
    /// Completes the handshake. The caller must apply a timeout.
    pub(super) async fn accept(io: T, config: Arc<ServerConfig>, handshakes: &Arc<Handshakes>) -> io::Result<Self> {
        let tls = UnbufferedServerConnection::new(config).map_err(io::Error::other)?;
        let (incoming, plaintext, outgoing) = Default::default();
        let mut stream = Self { io, tls, incoming, plaintext, outgoing, status: Status::Open };
        while stream.tls.is_handshaking() {
            poll_fn(|cx| stream.poll_receive(cx)).await?;
            // The answer to the client's hello signs, and in TLS 1.3 agrees on the key. It waits for no input, so no
            // client can hold a turn.
            let processed = match stream.tls.negotiated_cipher_suite() {
                None => handshakes.run(|| stream.process(Output::Nothing)).await,
                Some(_) => stream.process(Output::Nothing),
            };
            // After an error, this sends the alert.
            processed.and(stream.flush().await)?;
        }
        Ok(stream)
    }

    pub(super) fn alpn_protocol(&self) -> Option<&[u8]> {
        self.tls.alpn_protocol()
    }

    fn poll_receive(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.incoming.len() >= INCOMING_BYTES_MAX {
            return Poll::Ready(Err(io::Error::new(ErrorKind::InvalidData, "a TLS handshake message is too long")));
        }
        let mut space = [MaybeUninit::uninit(); CHUNK_BYTES];
        let mut received = ReadBuf::uninit(&mut space);
        ready!(Pin::new(&mut self.io).poll_read(cx, &mut received))?;
        self.incoming.extend_from_slice(received.filled());
        // Anyone on the path can end the TCP stream, so only close_notify counts as the end of the data.
        Poll::Ready(if received.filled().is_empty() { Err(ErrorKind::UnexpectedEof.into()) } else { Ok(()) })
    }

    fn poll_send(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.outgoing.is_empty() {
            match ready!(Pin::new(&mut self.io).poll_write(cx, &self.outgoing))? {
                0 => return Poll::Ready(Err(ErrorKind::WriteZero.into())),
                sent => consume(&mut self.outgoing, sent),
            }
        }
        Poll::Ready(Ok(()))
    }

    /// Processes every complete record in `incoming`, and then encrypts `output`.
    fn process(&mut self, output: Output<'_>) -> io::Result<()> {
        if self.status == Status::Failed {
            return Err(ErrorKind::BrokenPipe.into());
        }
        loop {
            match self.step(output) {
                Ok(false) => {}
                Ok(true) => return Ok(()),
                Err(error) => {
                    // While `rustls` has an alert to send, a step takes that and reads no input.
                    while self.tls.wants_write() && self.step(Output::Nothing).is_ok() {}
                    self.status = Status::Failed;
                    return Err(error);
                }
            }
        }
    }

    /// Does the next thing that `rustls` asks for. Returns whether that was the last.
    fn step(&mut self, output: Output<'_>) -> io::Result<bool> {
        let UnbufferedStatus { mut discard, state } = self.tls.process_tls_records(&mut self.incoming);
        let invalid = |error: rustls::Error| io::Error::new(ErrorKind::InvalidData, error);
        let is_done = match (state.map_err(invalid)?, output) {
            (ConnectionState::ReadTraffic(mut records), _) => {
                while let Some(record) = records.next_record().transpose().map_err(invalid)? {
                    discard += record.discard;
                    self.plaintext.extend_from_slice(record.payload);
                }
                false
            }
            (ConnectionState::EncodeTlsData(mut record), _) => {
                if let Err(EncodeError::InsufficientSize(size)) = record.encode(&mut []) {
                    let start = self.outgoing.len();
                    self.outgoing.resize(start + size.required_size, 0);
                    record.encode(&mut self.outgoing[start..]).map_err(io::Error::other)?;
                }
                false
            }
            // The records stay in `outgoing`, ahead of any later ones.
            (ConnectionState::TransmitTlsData(records), _) => {
                records.done();
                false
            }
            (ConnectionState::PeerClosed, _) => {
                self.status = Status::PeerClosed;
                false
            }
            (ConnectionState::WriteTraffic(mut traffic), Output::Data(data)) => {
                append(&mut self.outgoing, |space| traffic.encrypt(data, space))?;
                true
            }
            (ConnectionState::WriteTraffic(mut traffic), Output::CloseNotify) => {
                append(&mut self.outgoing, |space| traffic.queue_close_notify(space))?;
                true
            }
            (ConnectionState::WriteTraffic(_) | ConnectionState::BlockedHandshake, Output::Nothing)
            | (ConnectionState::Closed, Output::Nothing | Output::CloseNotify) => true,
            // Data after the end, or early data, which the server does not offer.
            _ => return Err(ErrorKind::BrokenPipe.into()),
        };
        consume(&mut self.incoming, discard);
        Ok(is_done)
    }
}

/// Removes the first `bytes`, and frees the buffer if that empties it.
fn consume(buffer: &mut BytesMut, bytes: usize) {
    buffer.advance(bytes);
    if buffer.is_empty() {
        *buffer = BytesMut::new();
    }
}

/// Appends what `encrypt` writes, in as much space as it asks for.
fn append(buffer: &mut BytesMut, mut encrypt: impl FnMut(&mut [u8]) -> Result<usize, EncryptError>) -> io::Result<()> {
    let start = buffer.len();
    loop {
        let result = encrypt(&mut buffer[start..]);
        if let Err(EncryptError::InsufficientSize(size)) = &result {
            buffer.resize(start + size.required_size, 0);
        } else {
            buffer.truncate(start + result.as_ref().copied().unwrap_or(0));
            return result.map(drop).map_err(io::Error::other);
        }
    }
}

impl<T: AsyncRead + AsyncWrite + Unpin> AsyncRead for TlsStream<T> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let stream = self.get_mut();
        while stream.plaintext.is_empty() && stream.status != Status::PeerClosed {
            ready!(stream.poll_receive(cx))?;
            if let Err(error) = stream.process(Output::Nothing) {
                // The alert is sent only if that needs no waiting.
                let _ = stream.poll_send(cx);
                return Poll::Ready(Err(error));
            }
        }
        let bytes = stream.plaintext.len().min(buf.remaining());
        buf.put_slice(&stream.plaintext[..bytes]);
        consume(&mut stream.plaintext, bytes);
        Poll::Ready(Ok(()))
    }
}

impl<T: AsyncRead + AsyncWrite + Unpin> AsyncWrite for TlsStream<T> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        let (stream, data) = (self.get_mut(), &buf[..buf.len().min(CHUNK_BYTES)]);
        ready!(stream.poll_send(cx))?;
        stream.process(Output::Data(data))?;
        // The next write or flush waits for what cannot be sent now.
        let _ = stream.poll_send(cx)?;
        Poll::Ready(Ok(data.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let stream = self.get_mut();
        ready!(stream.poll_send(cx))?;
        Pin::new(&mut stream.io).poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let stream = self.get_mut();
        // `rustls` produces close_notify only once.
        stream.process(Output::CloseNotify)?;
        ready!(stream.poll_send(cx))?;
        Pin::new(&mut stream.io).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use base64::Engine as _;
    use base64::engine::general_purpose::STANDARD;
    use futures::FutureExt as _;
    use rustls::pki_types::{CertificateDer, PrivateKeyDer};
    use rustls::version::{TLS12, TLS13};
    use rustls::{ClientConfig, RootCertStore, SupportedProtocolVersion};
    use tokio::io::{AsyncReadExt as _, DuplexStream, duplex};
    use tokio_rustls::TlsConnector;

    use super::*;

    /// For `localhost` from 2020 to 2126, self-signed by the Ed25519 key whose secret bytes are all 1.
    const CERTIFICATE: &str = "\
        MIHwMIGjoAMCAQICAQEwBQYDK2VwMBQxEjAQBgNVBAMMCWxvY2FsaG9zdDAgFw0yMDAxMDEwMDAwMDBaGA8yMTI2MTIwNzAyNTYx\
        OVowFDESMBAGA1UEAwwJbG9jYWxob3N0MCowBQYDK2VwAyEAiojj3XQJ8ZX9UtstPLpdcspnCb8dlBIb83SIAbQPb1yjGDAWMBQG\
        A1UdEQQNMAuCCWxvY2FsaG9zdDAFBgMrZXADQQDvDJS+Vr68qjslRQTTXPn8e5u2EyD+aGEIrER16bufA6LPu+QtZpdltHlgll5I\
        vtlx9pOKAPxohzk2iIyCSI8L";
    const PKCS8_HEADER: [u8; 16] = [0x30, 0x2e, 2, 1, 0, 0x30, 5, 6, 3, 0x2b, 0x65, 0x70, 4, 0x22, 4, 0x20];

    type Client = tokio_rustls::client::TlsStream<DuplexStream>;

    fn configs(version: &'static SupportedProtocolVersion) -> (ClientConfig, Arc<ServerConfig>) {
        let certificate = CertificateDer::from(STANDARD.decode(CERTIFICATE).unwrap());
        let (provider, mut roots) = (Arc::new(rustls::crypto::ring::default_provider()), RootCertStore::empty());
        roots.add(certificate.clone()).unwrap();
        let client = ClientConfig::builder_with_provider(provider.clone()).with_protocol_versions(&[version]).unwrap();
        let key = PrivateKeyDer::Pkcs8([&PKCS8_HEADER[..], &[1; 32]].concat().into());
        let server = ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions().unwrap();
        let mut server = server.with_no_client_auth().with_single_cert(vec![certificate], key).unwrap();
        server.alpn_protocols = vec![b"h2".to_vec()];
        (client.with_root_certificates(roots).with_no_client_auth(), Arc::new(server))
    }

    /// The pipe between the two holds `pipe_bytes`. The client also reads the server's greeting, and with it the
    /// session tickets, which may not fit.
    async fn connect(
        (client, server): (ClientConfig, Arc<ServerConfig>),
        pipe_bytes: usize,
    ) -> (io::Result<Client>, io::Result<TlsStream<DuplexStream>>) {
        let (near, far) = duplex(pipe_bytes);
        let client = async {
            let mut client =
                TlsConnector::from(Arc::new(client)).connect("localhost".try_into().unwrap(), near).await?;
            assert_eq!(client.read_u8().await?, 7);
            Ok::<_, io::Error>(client)
        };
        let server = async {
            let mut server = TlsStream::accept(far, server, &Handshakes::new(1)).await?;
            server.write_u8(7).await?;
            server.flush().await?;
            Ok::<_, io::Error>(server)
        };
        tokio::join!(client, server)
    }

    async fn connected() -> (Client, TlsStream<DuplexStream>) {
        let (client, server) = connect(configs(&TLS13), 1 << 20).await;
        (client.unwrap(), server.unwrap())
    }

    async fn check_transfer(from: &mut (impl AsyncWrite + Unpin), to: &mut (impl AsyncRead + Unpin), bytes: usize) {
        let sent: Vec<_> = (0..=250).cycle().take(bytes).collect();
        let mut received = vec![0; bytes];
        let send = async {
            from.write_all(&sent).await?;
            from.flush().await
        };
        tokio::try_join!(send, to.read_exact(&mut received)).unwrap();
        assert!(received == sent, "{bytes} bytes");
    }

    #[tokio::test]
    async fn data_arrives_however_it_is_split_and_an_idle_stream_holds_no_buffer() {
        for version in [&TLS12, &TLS13] {
            let (mut config, server_config) = configs(version);
            // All but the first connection resume a session. Small fragments also split the handshake's messages.
            for (pipe_bytes, fragment_bytes) in [(7, Some(32)), (1_000, None), (1 << 20, None), (1 << 20, Some(32))] {
                config.max_fragment_size = fragment_bytes;
                let (client, server) = connect((config.clone(), server_config.clone()), pipe_bytes).await;
                let (mut client, mut server) = (client.unwrap(), server.unwrap());
                for bytes in [1, CHUNK_BYTES, 5 * CHUNK_BYTES + 1] {
                    check_transfer(&mut client, &mut server, bytes).await;
                    check_transfer(&mut server, &mut client, bytes).await;
                }
                assert!(server.read_u8().now_or_never().is_none());
                assert_eq!([&server.incoming, &server.plaintext, &server.outgoing].map(BytesMut::capacity), [0; 3]);
            }
        }
    }

    #[tokio::test]
    async fn a_client_may_update_its_keys_and_close_its_side_first() {
        let (mut client, mut server) = connected().await;
        client.get_mut().1.refresh_traffic_keys().unwrap();
        check_transfer(&mut client, &mut server, 100).await;
        client.shutdown().await.unwrap();
        assert_eq!(server.read(&mut [0; 1]).await.unwrap(), 0);
        check_transfer(&mut server, &mut client, 100).await;
        server.shutdown().await.unwrap();
        assert_eq!(client.read(&mut [0; 1]).await.unwrap(), 0);
        assert!(server.write_u8(1).await.is_err());
    }

    #[tokio::test]
    async fn a_client_that_does_not_read_blocks_the_writer() {
        let (_client, mut server) = connected().await;
        let written = tokio::task::unconstrained(server.write_all(&vec![0; 2 << 20])).now_or_never();
        assert!(written.is_none() && server.outgoing.len() < 2 * CHUNK_BYTES);
    }

    #[tokio::test]
    async fn a_truncated_or_damaged_stream_is_an_error() {
        let (client, mut server) = connected().await;
        drop(client);
        assert_eq!(server.read(&mut [0; 1]).await.unwrap_err().kind(), ErrorKind::UnexpectedEof);

        let (mut client, mut server) = connected().await;
        client.get_mut().0.write_all(&[&[23, 3, 3, 0, 32][..], &[0; 32]].concat()).await.unwrap();
        assert_eq!(server.read_u8().await.unwrap_err().kind(), ErrorKind::InvalidData);
        assert!(client.read_u8().await.unwrap_err().to_string().contains("BadRecordMac"));
        assert!(server.write_u8(1).await.is_err());
    }

    #[tokio::test]
    async fn the_protocol_is_negotiated_and_a_refused_client_learns_why() {
        let offering = |protocol: &[u8]| {
            let (mut client, server) = configs(&TLS13);
            client.alpn_protocols = vec![protocol.to_vec()];
            connect((client, server), 1 << 20)
        };
        assert_eq!(offering(b"h2").await.1.unwrap().alpn_protocol(), Some(&b"h2"[..]));
        let (client, server) = offering(b"ftp").await;
        assert!(server.is_err() && client.unwrap_err().to_string().contains("NoApplicationProtocol"));
    }

    #[tokio::test]
    async fn plain_http_and_an_endless_hello_are_refused() {
        // The hello announces 65,535 bytes, and each further record brings 100 of them.
        let record = [&[22, 3, 1, 0, 100][..], &[0; 100]].concat();
        let endless = [&[22, 3, 1, 0, 4, 1, 0, 255, 255][..], &record.repeat(640)].concat();
        for input in [&b"GET / HTTP/1.1\r\n\r\n"[..], &endless] {
            let (mut near, far) = duplex(1 << 20);
            near.write_all(input).await.unwrap();
            let accepted = TlsStream::accept(far, configs(&TLS13).1, &Handshakes::new(1)).await;
            assert_eq!(accepted.err().map(|error| error.kind()), Some(ErrorKind::InvalidData));
        }
    }
}
