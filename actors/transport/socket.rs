//! A connection that other code can use, and that this transport can shut at any time.

use std::io;
use std::net::SocketAddr;
use std::os::fd::AsFd;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, ready};

use arc_swap::ArcSwap;
use parking_lot::{Mutex, MutexGuard};
use rustls::{ClientConfig, ServerConfig};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader, Interest, ReadBuf};
use tokio::net::TcpStream;
use tokio::runtime::Handle;
use tokio_rustls::{TlsAcceptor, TlsConnector, TlsStream};
use tumen_core::ids::NodeName;

use super::handshake::{Role, Secret};
use super::tls::{self, TLS_HANDSHAKE, TLS_REQUIRED, Tls, TlsMode, anonymous};

/// Size of a read below TLS, in bytes. rustls alone would make a system call for every 4 KiB.
const TLS_READ_LEN: usize = 32 << 10;

/// TLS above a plain clone of the same socket.
type Encrypted = TlsStream<BufReader<Socket>>;

/// How a connection is protected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Protection {
    Plain,
    /// TLS with a throw-away key.
    Anonymous,
    /// TLS with the certificates of both nodes.
    Certificates,
}

/// A TCP connection, with or without TLS. Clones are the same connection. Written bytes may wait for a flush.
#[derive(Clone, Debug)]
pub(super) struct Socket {
    tcp: Arc<ArcSwap<TcpStream>>,
    tls: Option<Arc<Mutex<Encrypted>>>,
    protection: Protection,
    counts: Arc<ByteCounts>,
}

/// Bytes that the kernel has returned and accepted. They are counted below TLS, whose buffers would hide some.
#[derive(Debug, Default)]
struct ByteCounts {
    read: AtomicU64,
    written: AtomicU64,
}

impl Socket {
    pub(super) fn new(tcp: TcpStream) -> io::Result<Self> {
        // Messages are batched before each write, so Nagle's algorithm would only add delay.
        tcp.set_nodelay(true)?;
        Ok(Self {
            tcp: Arc::new(ArcSwap::from_pointee(tcp)),
            tls: None,
            protection: Protection::Plain,
            counts: Arc::default(),
        })
    }

    /// Takes a connection that this node has opened, and presents its certificate if `tls` is given.
    pub(super) async fn dial(tcp: TcpStream, tls: Option<&Tls>) -> io::Result<Self> {
        let plain = Self::new(tcp)?;
        let Some(tls) = tls else { return Ok(plain) };
        match plain.connect_tls(&tls.credentials().dialler).await {
            Ok(stream) => Ok(plain.with_tls(stream, Protection::Certificates)),
            Err(error) if error.kind() == io::ErrorKind::InvalidData => Err(error),
            Err(_) => Err(tls::rejection(
                "it closed the connection during the TLS handshake, it may run without TLS certificates",
            )),
        }
    }

    /// As [`Self::dial`], for a peer that may have no certificate. If the mode permits that, it connects a second time.
    pub(super) async fn dial_unknown(tcp: TcpStream, tls: Option<&Tls>) -> io::Result<Self> {
        let address = tcp.peer_addr()?;
        let is_optional = tls.is_some_and(|tls| tls.mode == TlsMode::Prefer);
        match Self::dial(tcp, tls).await {
            Err(error) if is_optional && error.kind() != io::ErrorKind::InvalidData => {
                Self::new(TcpStream::connect(address).await?)
            }
            result => result,
        }
    }

    /// Begins TLS with a throw-away key on a plain connection.
    pub(super) async fn encrypt(self, role: Role) -> io::Result<Self> {
        let stream = match role {
            Role::Dialler => self.connect_tls(&anonymous::DIALLER).await?,
            Role::Acceptor => self.accept_tls(&anonymous::ACCEPTOR).await?,
        };
        Ok(self.with_tls(stream, Protection::Anonymous))
    }

    async fn connect_tls(&self, config: &Arc<ClientConfig>) -> io::Result<Encrypted> {
        let name = self.addresses()?.1.ip().into();
        Ok(Box::pin(TlsConnector::from(Arc::clone(config)).connect(name, self.buffered())).await?.into())
    }

    async fn accept_tls(&self, config: &Arc<ServerConfig>) -> io::Result<Encrypted> {
        Ok(Box::pin(TlsAcceptor::from(Arc::clone(config)).accept(self.buffered())).await?.into())
    }

    /// Takes a connection that another node has opened.
    pub(super) async fn accept(tcp: TcpStream, tls: Option<&Tls>) -> io::Result<Self> {
        let mut plain = Self::new(tcp)?;
        let Some(tls) = tls else { return Ok(plain) };
        let mut first = [0];
        if plain.tcp.load_full().peek(&mut first).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        let error = if first == [TLS_HANDSHAKE] {
            match plain.accept_tls(&tls.credentials().acceptor).await {
                Ok(stream) => return Ok(plain.with_tls(stream, Protection::Certificates)),
                Err(error) => error,
            }
        } else if tls.mode == TlsMode::Require {
            plain.send(&TLS_REQUIRED).await?;
            tls::rejection("it connects without TLS certificates, which this node requires")
        } else {
            return Ok(plain);
        };
        plain.linger().await;
        Err(error)
    }

    /// Lets `runtime` wait for the connection's data from now on. No read or write may be pending.
    pub(super) fn move_to(&self, runtime: &Handle) {
        let _entered = runtime.enter();
        match self.tcp.load().as_fd().try_clone_to_owned().and_then(|copy| TcpStream::from_std(copy.into())) {
            Ok(moved) => self.tcp.store(Arc::new(moved)),
            Err(error) => tracing::debug!(%error, "connection stays on its runtime"),
        }
    }

    fn buffered(&self) -> BufReader<Self> {
        BufReader::with_capacity(TLS_READ_LEN, self.clone())
    }

    fn with_tls(self, stream: Encrypted, protection: Protection) -> Self {
        Self { tls: Some(Arc::new(Mutex::new(stream))), protection, ..self }
    }

    pub(super) const fn protection(&self) -> Protection {
        self.protection
    }

    /// Returns key material that only the two ends of this TLS connection share (RFC 9266).
    pub(super) fn exported_key(&self) -> io::Result<Option<Secret>> {
        const LABEL: &[u8] = b"EXPORTER-Channel-Binding";
        let Some(stream) = self.encrypted() else { return Ok(None) };
        let key = match &*stream {
            TlsStream::Client(stream) => stream.get_ref().1.export_keying_material([0; 32], LABEL, None),
            TlsStream::Server(stream) => stream.get_ref().1.export_keying_material([0; 32], LABEL, None),
        };
        key.map(Some).map_err(io::Error::other)
    }

    fn encrypted(&self) -> Option<Pin<MutexGuard<'_, Encrypted>>> {
        Some(Pin::new(self.tls.as_ref()?.lock()))
    }

    /// Checks that the peer's certificate names this node, if the connection uses certificates.
    pub(super) fn check_peer(&self, node: &NodeName) -> io::Result<()> {
        let Some(stream) = self.encrypted().filter(|_| self.protection == Protection::Certificates) else {
            return Ok(());
        };
        let leaf = TlsStream::get_ref(&stream).1.peer_certificates().and_then(<[_]>::first);
        let checked = leaf.map_or(Err(tls::NameError::Missing), |leaf| tls::check_name(leaf, node));
        checked.map_err(|err| tls::rejection(format!("its certificate {err}")))
    }

    /// Reads without waiting. A read that doesn't fill the buffer has drained the socket, so it clears the readiness,
    /// as tokio's own reads do with epoll and kqueue. That saves a system call that would find nothing.
    fn try_read(tcp: &TcpStream, into: &mut ReadBuf<'_>) -> io::Result<usize> {
        let mut result = Err(io::ErrorKind::WouldBlock.into());
        drop(tcp.try_io(Interest::READABLE, || {
            result = tcp.try_read_buf(into);
            let is_empty = matches!(result, Ok(1..)) && into.remaining() > 0;
            if is_empty { Err(io::ErrorKind::WouldBlock.into()) } else { Ok(()) }
        }));
        result
    }

    /// Writes all bytes and flushes them.
    pub(super) async fn send(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.write_all(bytes).await?;
        self.flush().await
    }

    /// Closes a connection so that the peer can read what was written. Unread bytes of the peer would cause a reset instead.
    pub(super) async fn linger(mut self) {
        self.shut_writing();
        let mut rest = [0; 4096];
        for _ in 0..32 {
            match self.read(&mut rest).await {
                Ok(0) | Err(_) => return,
                Ok(_) => {}
            }
        }
    }

    /// Returns the local and the remote address.
    pub(super) fn addresses(&self) -> io::Result<(SocketAddr, SocketAddr)> {
        let tcp = self.tcp.load();
        Ok((tcp.local_addr()?, tcp.peer_addr()?))
    }

    pub(super) fn bytes_read(&self) -> u64 {
        self.counts.read.load(Ordering::Relaxed)
    }

    pub(super) fn bytes_written(&self) -> u64 {
        self.counts.written.load(Ordering::Relaxed)
    }

    fn count_written(&self, len: usize) {
        self.counts.written.fetch_add(len as u64, Ordering::Relaxed);
    }

    /// Returns whether the kernel holds bytes that this node has not read yet.
    pub(super) fn has_unread(&self) -> bool {
        // An error is no evidence against the connection.
        rustix::io::ioctl_fionread(&**self.tcp.load()) != Ok(0)
    }

    /// Shuts both directions. Pending reads and writes return with the end of the stream or an error. The descriptor is
    /// closed with the last clone, so no clone can refer to a reused descriptor.
    pub(super) fn shut(&self) {
        // An error means that the connection is shut already.
        let _ = rustix::net::shutdown(&**self.tcp.load(), rustix::net::Shutdown::Both);
    }

    /// Shuts the sending direction. The peer reads everything that was written, and then the end of the stream.
    pub(super) fn shut_writing(&self) {
        let _ = rustix::net::shutdown(&**self.tcp.load(), rustix::net::Shutdown::Write);
    }

    /// Returns true if another clone exists.
    pub(super) fn in_use(&self) -> bool {
        self.tls.as_ref().map_or(Arc::strong_count(&self.tcp), Arc::strong_count) > 1
    }
}

impl AsyncRead for Socket {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        if let Some(mut stream) = self.encrypted() {
            return stream.as_mut().poll_read(cx, buf);
        }
        let tcp = self.tcp.load();
        loop {
            ready!(tcp.poll_read_ready(cx))?;
            match Self::try_read(&tcp, buf) {
                Ok(len) => {
                    self.counts.read.fetch_add(len as u64, Ordering::Relaxed);
                    return Poll::Ready(Ok(()));
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                Err(error) => return Poll::Ready(Err(error)),
            }
        }
    }
}

impl AsyncWrite for Socket {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        if let Some(mut stream) = self.encrypted() {
            return stream.as_mut().poll_write(cx, bytes);
        }
        let tcp = self.tcp.load();
        loop {
            ready!(tcp.poll_write_ready(cx))?;
            match tcp.try_write(bytes) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                outcome => return Poll::Ready(outcome.inspect(|len| self.count_written(*len))),
            }
        }
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        if let Some(mut stream) = self.encrypted() {
            return stream.as_mut().poll_write_vectored(cx, parts);
        }
        let tcp = self.tcp.load();
        loop {
            ready!(tcp.poll_write_ready(cx))?;
            match tcp.try_write_vectored(parts) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                outcome => return Poll::Ready(outcome.inspect(|len| self.count_written(*len))),
            }
        }
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.encrypted().map_or(Poll::Ready(Ok(())), |mut stream| stream.as_mut().poll_flush(cx))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.shut_writing();
        Poll::Ready(Ok(()))
    }
}
