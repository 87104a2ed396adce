//! As much of a Postgres server as the arbiter needs. Its record names the server and how it was reached.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rustls::ServerConfig;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsAcceptor;
use tumen_actors::task;
use tumen_actors::transport::tls::provider;

const TLS_REQUEST: [u8; 4] = 80_877_103_u32.to_be_bytes();

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Behaviour {
    Primary,
    Standby,
    /// It accepts connections, and never responds on them.
    Frozen,
    /// It responds to all but the arbiter's statements.
    Stuck,
    /// It takes this long to accept a login.
    Slow(Duration),
    OnlyTls,
    OnlyPlain,
}

#[derive(Clone)]
pub(super) struct Mock {
    name: &'static str,
    pub(super) port: u16,
    behaviour: Arc<Mutex<Behaviour>>,
    tls: Option<TlsAcceptor>,
}

trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

impl Mock {
    /// The server stops with the test's runtime.
    pub(super) async fn start(
        name: &'static str,
        behaviour: Behaviour,
        identity: Option<CertifiedKey>,
    ) -> Self {
        let tls = identity.map(|identity| {
            let builder = ServerConfig::builder_with_provider(provider())
                .with_safe_default_protocol_versions()
                .unwrap();
            let config =
                builder.with_no_client_auth().with_cert_resolver(Arc::new(SingleCertAndKey::from(identity)));
            TlsAcceptor::from(Arc::new(config))
        });
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let mock = Self { name, port, behaviour: Arc::new(Mutex::new(behaviour)), tls };

        let serving = mock.clone();
        task::spawn(async move {
            while let Ok((socket, _)) = listener.accept().await {
                task::spawn(serving.clone().serve(socket));
            }
        });
        mock
    }

    pub(super) fn set(&self, behaviour: Behaviour) {
        *self.behaviour.lock() = behaviour;
    }

    async fn serve(self, socket: TcpStream) -> io::Result<()> {
        socket.set_nodelay(true)?;
        let mut stream: Box<dyn Stream> = Box::new(socket);
        let mut way = "plain".to_owned();
        while read_body(&mut stream).await? == TLS_REQUEST {
            self.behaviour().await;
            stream.write_all(if self.tls.is_some() { b"S" } else { b"N" }).await?;
            if let Some(tls) = &self.tls {
                let encrypted = tls.accept(stream).await?;
                way = format!("{:?}", encrypted.get_ref().1.protocol_version().unwrap());
                stream = Box::new(encrypted);
            }
        }

        let rejection = [(b'E', &b"SFATAL\0C28000\0Mno rule\0\0"[..])];
        match self.behaviour().await {
            Behaviour::Slow(delay) => tokio::time::sleep(delay).await,
            Behaviour::OnlyTls if way == "plain" => return send(&mut stream, &rejection).await,
            Behaviour::OnlyPlain if way != "plain" => return send(&mut stream, &rejection).await,
            _ => {}
        }
        send(&mut stream, &[(b'R', &[0; 4]), (b'Z', b"I")]).await?;

        loop {
            let kind = stream.read_u8().await?;
            let body = read_body(&mut stream).await?;
            // A request with bound values has several messages, of which `S` is the last.
            if kind == b'S' {
                send(&mut stream, &[(b'Z', b"T")]).await?;
            }
            if kind != b'Q' {
                continue;
            }

            let query = String::from_utf8(body).unwrap();
            let value = self.answer(&query, &way).await;
            let columns = [&b"\0\x01record\0"[..], &[0; 18]].concat();
            let row = [&[0, 1][..], &(value.len() as u32).to_be_bytes(), value.as_bytes()].concat();
            send(&mut stream, &[(b'T', &columns), (b'D', &row), (b'C', b"SELECT 1\0"), (b'Z', b"I")]).await?;
        }
    }

    async fn answer(&self, query: &str, way: &str) -> String {
        let behaviour = self.behaviour().await;
        let is_standby = behaviour == Behaviour::Standby;
        match query {
            "SHOW transaction_read_only\0" => if is_standby { "on" } else { "off" }.to_owned(),
            "SELECT pg_is_in_recovery()\0" => if is_standby { "t" } else { "f" }.to_owned(),
            _ if behaviour == Behaviour::Stuck => std::future::pending().await,
            _ => format!("{} {way}", self.name),
        }
    }

    /// Never returns if the server is frozen now.
    async fn behaviour(&self) -> Behaviour {
        let behaviour = *self.behaviour.lock();
        if behaviour == Behaviour::Frozen { std::future::pending().await } else { behaviour }
    }
}

async fn read_body(stream: &mut Box<dyn Stream>) -> io::Result<Vec<u8>> {
    let mut body = vec![0; stream.read_u32().await? as usize - 4];
    stream.read_exact(&mut body).await?;
    Ok(body)
}

async fn send(stream: &mut Box<dyn Stream>, messages: &[(u8, &[u8])]) -> io::Result<()> {
    for (kind, body) in messages {
        stream.write_all(&[&[*kind][..], &(body.len() as u32 + 4).to_be_bytes(), body].concat()).await?;
    }
    stream.flush().await
}
