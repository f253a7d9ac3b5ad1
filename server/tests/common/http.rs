//! A small HTTP client that shows the chunks of a reply.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;

use super::PATIENCE;

/// A reply whose body is still arriving.
pub struct Answer {
    pub status: u16,
    /// The status line and the headers, in lower case.
    pub head: String,
    reader: BufReader<TcpStream>,
}

impl Answer {
    /// Sends a request and waits for the head of the reply.
    pub fn to(port: u16, method: &str, path: &str, body: &str) -> Self {
        Self::after(begin(port, method, path, body))
    }

    /// Waits for the head of the reply to a request that was sent.
    pub fn after(stream: TcpStream) -> Self {
        let mut reader = BufReader::new(stream);
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            let length = reader.read_line(&mut head).unwrap();
            assert!(length > 0, "the connection ended: {head:?}");
        }
        let status = head.split(' ').nth(1).unwrap().parse().unwrap();
        Self {
            status,
            head: head.to_lowercase(),
            reader,
        }
    }

    /// Returns the value of a header, in lower case.
    pub fn header(&self, name: &str) -> Option<&str> {
        let mut fields = self.head.lines().filter_map(|line| line.split_once(": "));
        let found = fields.find(|(given, _)| given.eq_ignore_ascii_case(name));
        found.map(|(_, value)| value)
    }

    /// Waits for the next line of the body.
    pub fn line(&mut self) -> String {
        let mut line = String::new();
        self.reader.read_line(&mut line).unwrap();
        line.trim_end().to_owned()
    }

    /// Returns the underlying connection, for example after an upgrade to a WebSocket.
    pub fn into_connection(self) -> BufReader<TcpStream> {
        self.reader
    }

    /// Returns the body of a reply that ends with its connection.
    pub fn text(mut self) -> String {
        let mut text = String::new();
        self.reader.read_to_string(&mut text).unwrap();
        text
    }

    /// Returns the next chunk, or `None` at the end of the reply.
    pub fn chunk(&mut self) -> Option<String> {
        let mut length = String::new();
        self.reader.read_line(&mut length).unwrap();
        let length = usize::from_str_radix(length.trim(), 16)
            .unwrap_or_else(|_| panic!("the reply was broken off, or has no chunks: {length:?}"));
        let mut chunk = vec![0; length + 2];
        self.reader.read_exact(&mut chunk).unwrap();
        chunk.truncate(length);
        (length > 0).then(|| String::from_utf8(chunk).unwrap())
    }

    /// Returns whether the connection is closed next, without the final chunk of a complete reply.
    pub fn breaks_off(self) -> bool {
        rest_of(self.reader).is_empty()
    }

    /// Returns the whole body of a reply over HTTP/1.1.
    pub fn body(mut self) -> String {
        if self.head.contains("transfer-encoding: chunked") {
            return std::iter::from_fn(|| self.chunk()).collect();
        }
        let mut lengths = self
            .head
            .lines()
            .filter_map(|line| line.strip_prefix("content-length: "));
        let length = lengths.next().map_or(0, |length| length.parse().unwrap());
        let mut body = vec![0; length];
        self.reader.read_exact(&mut body).unwrap();
        String::from_utf8(body).unwrap()
    }
}

/// Returns all that arrives until a connection is closed or reset.
pub fn rest_of(mut connection: impl Read) -> String {
    let mut bytes = Vec::new();
    if let Err(error) = connection.read_to_end(&mut bytes) {
        assert_eq!(error.kind(), std::io::ErrorKind::ConnectionReset);
    }
    String::from_utf8(bytes).unwrap()
}

/// Sends a request over HTTP/1.1, without waiting for the reply.
pub fn begin(port: u16, method: &str, path: &str, body: &str) -> TcpStream {
    begin_as(port, "", (method, path), body)
}

/// Sends a request with this `Authorization`, unless it is empty.
pub fn begin_as(port: u16, authorization: &str, request: (&str, &str), body: &str) -> TcpStream {
    match authorization {
        "" => begin_with(port, "Host: test", request, body),
        text => begin_with(
            port,
            &format!("Host: test\r\nAuthorization: {text}"),
            request,
            body,
        ),
    }
}

/// Sends a request with these lines in its head.
pub fn begin_with(port: u16, headers: &str, (method, path): (&str, &str), body: &str) -> TcpStream {
    write(
        port,
        &format!("{method} {path} HTTP/1.1\r\n{headers}"),
        body,
    )
    .unwrap()
}

fn write(port: u16, head: &str, body: &str) -> std::io::Result<TcpStream> {
    let mut stream = TcpStream::connect(("127.0.0.1", port))?;
    stream.set_read_timeout(Some(PATIENCE))?;
    let request = format!("{head}\r\nContent-Length: {}\r\n\r\n{body}", body.len());
    // The server may refuse a long body before it has read all of it.
    let _ = stream.write_all(request.as_bytes());
    Ok(stream)
}

/// Sends a request with a form as its body, and waits for the head of the reply. HTTP/1.0 keeps
/// the body free of chunks.
pub fn send(port: u16, method: &str, path: &str, form: &str) -> Answer {
    send_as(
        port,
        method,
        path,
        ("application/x-www-form-urlencoded", form),
    )
}

/// Sends a request with a body of the given content type, and waits for the head of the reply.
pub fn send_as(port: u16, method: &str, path: &str, (kind, body): (&str, &str)) -> Answer {
    let path = path.replace(' ', "%20");
    let head = format!("{method} {path} HTTP/1.0\r\nHost: test\r\nContent-Type: {kind}");
    Answer::after(write(port, &head, body).unwrap())
}

/// Returns the status line and the body of a page. The node may be down, or go down meanwhile.
pub fn http_get(port: u16, path: &str) -> (String, String) {
    let head = format!("GET {path} HTTP/1.1\r\nHost: test\r\nConnection: close");
    let Ok(mut stream) = write(port, &head, "") else {
        return ("refused".to_owned(), String::new());
    };
    let mut answer = String::new();
    let _ = stream.read_to_string(&mut answer);
    let (head, body) = answer.split_once("\r\n\r\n").unwrap_or((&answer, ""));
    (head.lines().next().unwrap_or("").into(), body.into())
}
