//! A minimal HTTP/1.1 client for the plain HTTP ports.

use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

pub async fn get(address: &str, path: &str) -> Result<(u16, String), String> {
    let (head, body) = send_request(address, &format!("GET {path}"), "").await?;
    let code = head.split(' ').nth(1).and_then(|code| code.parse().ok()).ok_or("missing status code")?;
    Ok((code, body))
}

/// Returns the response head and body. The request is given as `METHOD /path` and CRLF-terminated header lines.
pub async fn send_request(address: &str, method_and_path: &str, headers: &str) -> Result<(String, String), String> {
    let exchange = async {
        let mut stream = tokio::net::TcpStream::connect(address).await?;
        let request = format!("{method_and_path} HTTP/1.1\r\nhost: {address}\r\nconnection: close\r\n{headers}\r\n");
        stream.write_all(request.as_bytes()).await?;
        let mut response = String::new();
        stream.read_to_string(&mut response).await?;
        Ok::<_, std::io::Error>(response)
    };
    let response = tokio::time::timeout(RESPONSE_TIMEOUT, exchange).await;
    let response =
        response.map_err(|_| format!("request to {address} timed out"))?.map_err(|error| error.to_string())?;
    let (head, body) = response.split_once("\r\n\r\n").ok_or("incomplete response headers")?;
    Ok((head.to_owned(), body.to_owned()))
}

/// Returns the value of the metric with exactly these labels, written without braces.
pub fn metric(text: &str, name: &str, labels: &str) -> Option<f64> {
    let full = if labels.is_empty() { name.to_owned() } else { format!("{name}{{{labels}}}") };
    text.lines().find_map(|line| line.strip_prefix(&full)?.strip_prefix(' ')?.parse().ok())
}
