//! Gets the test user's JWT. No error repeats a path, a command or their output, because any may hold a secret.

use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use http::StatusCode;
use http::header::{ACCEPT, CONTENT_TYPE};
use kindred_process::text_file;
use parking_lot::Mutex;
use reqwest::Url;
use rustix::process::{Pid, Signal, kill_process_group};
use serde_json::Value;
use tokio::io::AsyncReadExt as _;
use tokio::process::{Child, Command};
use tokio::time::Instant;

use super::http_client::read_body;
use super::limits::{LOGIN_BYTES_MAX, LOGIN_REUSE_SECONDS_MAX};
use super::problem::Problem;

/// The error codes of a token endpoint that are safe to print.
const OAUTH_ERRORS: [&str; 8] = [
    "access_denied",
    "invalid_client",
    "invalid_grant",
    "invalid_request",
    "invalid_scope",
    "invalid_target",
    "unauthorized_client",
    "unsupported_grant_type",
];

pub(super) enum Login {
    None,
    /// The account exists, so the probe does not register.
    Registered,
    File(PathBuf),
    Command(String),
    OAuth(Box<OAuthClient>),
}

impl Login {
    pub(super) async fn jwt(&self, http: &reqwest::Client) -> Result<Option<String>, Problem> {
        let jwt = match self {
            Self::None | Self::Registered => return Ok(None),
            Self::File(path) => parse_jwt(&read("--login-file", path)?, "--login-file"),
            Self::Command(command) => parse_jwt(&run(command).await?, "the output of --login-command"),
            Self::OAuth(client) => client.jwt(http).await,
        };
        jwt.map(Some)
    }

    /// Makes the next round get a new JWT.
    pub(super) fn forget(&self) {
        if let Self::OAuth(client) = self {
            *client.cached.lock() = None;
        }
    }
}

pub(super) fn problem(cause: impl AsRef<str>) -> Problem {
    Problem::new("LOGIN", cause, "Check the probe's test login, and the identity provider.")
}

fn read(flag: &str, path: &Path) -> Result<String, Problem> {
    text_file::read(path).map_err(|error| problem(format!("cannot read {flag}: {error}")))
}

fn parse_jwt(text: &str, source: &str) -> Result<String, Problem> {
    let jwt = text.trim();
    let jwt = jwt.strip_prefix("Bearer ").unwrap_or(jwt).trim_matches('"');
    let is_base64 = jwt.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.=".contains(&byte));
    if !is_base64 || jwt.split('.').count() != 3 || text.len() > LOGIN_BYTES_MAX {
        return Err(problem(format!("{source} must be one JWT of at most {LOGIN_BYTES_MAX} bytes, and nothing else")));
    }
    Ok(jwt.to_owned())
}

/// Kills an unfinished command together with its children, which would otherwise pile up while a provider hangs.
struct ProcessGroup(Child);

impl Drop for ProcessGroup {
    fn drop(&mut self) {
        if let Some(leader) = self.0.id().and_then(|id| Pid::from_raw(id.cast_signed())) {
            _ = kill_process_group(leader, Signal::KILL);
        }
    }
}

async fn run(command: &str) -> Result<String, Problem> {
    let cannot_run = |error: std::io::Error| problem(format!("cannot run --login-command with sh: {error}"));
    let mut shell = Command::new("sh");
    shell.args(["-c", command]).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null()).process_group(0);
    let mut group = ProcessGroup(shell.spawn().map_err(cannot_run)?);
    let mut output = Vec::new();
    if let Some(stdout) = group.0.stdout.take() {
        stdout.take(LOGIN_BYTES_MAX as u64 + 1).read_to_end(&mut output).await.map_err(cannot_run)?;
    }
    if output.len() <= LOGIN_BYTES_MAX {
        let status = group.0.wait().await.map_err(cannot_run)?;
        if !status.success() {
            return Err(problem(format!("--login-command ended with {status}; run it in a shell to see its error")));
        }
    }
    Ok(kindred_wire::text::decode_lossy(&output).unwrap_or_default())
}

/// The client credentials grant (RFC 6749, section 4.4).
pub(super) struct OAuthClient {
    url: Url,
    id: String,
    secret_file: PathBuf,
    params: Vec<(String, String)>,
    /// A JWT and the end of its reuse. Providers limit or bill the tokens that they issue.
    cached: Mutex<Option<(String, Instant)>>,
}

impl OAuthClient {
    pub(super) fn new(url: Url, id: String, secret_file: PathBuf, params: Vec<(String, String)>) -> Self {
        Self { url, id, secret_file, params, cached: Mutex::default() }
    }

    async fn jwt(&self, http: &reqwest::Client) -> Result<String, Problem> {
        let cached = self.cached.lock().clone();
        if let Some((jwt, _)) = cached.filter(|(_, until)| Instant::now() < *until) {
            return Ok(jwt);
        }
        let secret = read("--oauth-client-secret-file", &self.secret_file)?;
        let credentials = [("client_id", self.id.as_str()), ("client_secret", secret.trim())];
        let [user, password] =
            credentials.map(|(_, value)| form_urlencoded::byte_serialize(value.as_bytes()).collect::<String>());
        let mut answer = self.send(http.post(self.url.clone()).basic_auth(user, Some(password)), &[]).await?;
        // Some providers take a client's credentials only in the body. If that fails too, the first error counts.
        if matches!(answer.0.as_u16(), 400 | 401 | 403) {
            let second = self.send(http.post(self.url.clone()), &credentials).await?;
            if second.0.is_success() {
                answer = second;
            }
        }
        let (status, reply) = answer;
        let Some(token) = reply["access_token"].as_str().filter(|_| status.is_success()) else {
            let error = OAUTH_ERRORS.into_iter().find(|code| reply["error"] == *code).unwrap_or("no access_token");
            return Err(problem(format!("the token endpoint answered {status} with {error}")));
        };
        let jwt = parse_jwt(token, "the token endpoint's access_token")?;
        *self.cached.lock() = Some((jwt.clone(), Instant::now() + reuse_time(&reply["expires_in"])));
        Ok(jwt)
    }

    async fn send(
        &self,
        request: reqwest::RequestBuilder,
        credentials: &[(&str, &str)],
    ) -> Result<(StatusCode, Value), Problem> {
        let form = form_urlencoded::Serializer::new(String::new())
            .extend_pairs(&self.params)
            .extend_pairs(credentials)
            .finish();
        let request = request.header(CONTENT_TYPE, "application/x-www-form-urlencoded").body(form);
        let response = request.header(ACCEPT, "application/json").send().await;
        let response = response.map_err(|error| Problem { reason: "LOGIN".into(), ..Problem::from(error) })?;
        Ok((response.status(), serde_json::from_slice(&read_body(response).await).unwrap_or_default()))
    }
}

/// Azure AD v1 sends `expires_in` as a string.
fn reuse_time(expires_in: &Value) -> Duration {
    let seconds = expires_in.as_u64().or_else(|| expires_in.as_str()?.parse().ok());
    Duration::from_secs((seconds.unwrap_or(0) / 2).min(LOGIN_REUSE_SECONDS_MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_text_gives_a_header_value_or_an_error_that_does_not_repeat_it() {
        let pieces = ["", "\u{feff}", "Bearer ", "\"", "hunter2", ".b.c", ".", "\r\n", "é", "\0"];
        for number in 0..10_000 {
            let text = [1, 10, 100, 1_000].map(|place| pieces[number / place % 10]).concat();
            match parse_jwt(&text, "it") {
                Ok(jwt) => assert!(jwt.bytes().all(|byte| byte.is_ascii_graphic()), "{text}"),
                Err(problem) => assert!(!problem.cause.contains("hunter2"), "{text}"),
            }
        }
        assert_eq!(parse_jwt("\"a.b.c\"\r\n", "it").unwrap(), "a.b.c");
    }

    #[test]
    fn a_lifetime_is_a_number_or_a_string() {
        let lifetimes: [Value; 5] = [600.into(), "600".into(), "soon".into(), Value::Null, u64::MAX.into()];
        assert_eq!(lifetimes.map(|it| reuse_time(&it).as_secs()), [300, 300, 0, 0, LOGIN_REUSE_SECONDS_MAX]);
    }

    #[tokio::test]
    async fn a_command_that_fails_or_never_stops_printing_gives_no_login() {
        assert!(run("echo a.b.c; exit 7").await.unwrap_err().cause.contains("exit status: 7"));
        assert!(parse_jwt(&run("echo a.b.c; yes ''").await.unwrap(), "it").is_err());
    }
}
