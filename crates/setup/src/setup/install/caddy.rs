//! Caddy's configuration, which bounds what strangers can make it hold.
//!
//! A request costs Caddy about 100 KiB until its client has read the response. The gateway cannot take that back,
//! because a handler that waits for an HTTP/2 window does not notice that its upstream has gone. Debian's Caddy 2.6
//! has only a write timeout that would also end every watch. So Caddy must refuse such requests. Its only counter is
//! that of an upstream's requests, which it keeps for each spelling of the upstream's address.

use std::net::SocketAddr;

use super::memory::Memory;
use crate::deployment::{Deployment, Port, Proxy, Supervisor};

const WATCH_ACCOUNT: &str = "/kindred.session.v1.Session/WatchAccount";

/// Caddy accepts these only in its first block. `read_body` includes the headers, and does not limit a response.
const GLOBAL_OPTIONS: &str = "\
\t# From `kindred setup`. These limits apply to every site, so raise them for one that takes uploads.
\tservers {
\t\tmax_header_size 32KiB
\t\ttimeouts {
\t\t\tread_body 10s
\t\t}
\t}
\t# Caddy would log each request that it refuses, and hold the request until it has.
\tlog kindred-refusals {
\t\tinclude http.log.error
\t\toutput discard
\t}
";
/// The lines of the placeholder site in the distribution's Caddyfile.
const PLACEHOLDER_SITE: [&str; 4] = [":80 {", "root * /usr/share/caddy", "file_server", "}"];

/// The file that Caddy's own imports. Under Compose, it is Caddy's only file.
pub(super) fn sites(deployment @ Deployment { shared, machine, .. }: &Deployment, memory: Memory) -> String {
    if shared.proxy == Proxy::Own {
        // Caddy may still import the file, and refuses an empty one.
        return "(kindred-unused) {\n}\n".to_owned();
    }
    let proxies = shared.trusted_proxies.join(" ");
    let site = |domain, port| Site { domain, port, upstream: machine.local(port), proxies: &proxies, memory }.text();
    let mut blocks = Vec::new();
    if shared.supervisor == Supervisor::Compose {
        blocks.push(format!("{{\n{GLOBAL_OPTIONS}}}\n"));
    }
    blocks.push(site(&shared.domain, Port::Gateway));
    if let Some(domain) = shared.oidc_domain.as_ref().filter(|_| deployment.runs_oidc()) {
        blocks.push(site(domain, Port::Oidc));
    }
    blocks.join("\n")
}

struct Site<'a> {
    domain: &'a str,
    port: Port,
    upstream: SocketAddr,
    /// Separated by spaces.
    proxies: &'a str,
    memory: Memory,
}

impl Site<'_> {
    /// Caddy passes streams on at once. With `flush_interval -1`, it would keep the watch of a device that has gone.
    fn text(&self) -> String {
        let Self { domain, upstream, proxies, .. } = self;
        let ip = upstream.ip();
        let port = upstream.port();
        // The leading zero gives these requests a counter of their own.
        let counted = if ip.is_ipv6() { format!("[{ip}]:0{port}") } else { format!("{ip}:0{port}") };
        let shared = self.memory.caddy_shared_requests();
        let reserved = self.memory.caddy_requests_per_address();
        let mut uncounted = String::new();
        let mut options = String::new();
        if matches!(self.port, Port::Gateway) {
            uncounted += &format!("not path {WATCH_ACCOUNT}\n");
            options += "transport http {\nversions h2c 2\n}\n";
        }
        if !proxies.is_empty() {
            uncounted += &format!("not remote_ip {proxies}\n");
            options += &format!("trusted_proxies {proxies}\n");
        }
        // The counted routes do not retry, because Caddy would also hold the requests beyond the count meanwhile. But
        // with no `lb_try_duration` at all, Caddy 2.11.2 closes the body of a request that it could not send.
        // Without `max_fails`, Caddy 2.6 takes an upstream with a count for unhealthy.
        // `dynamic` yields an upstream such as `127.0.0.1:7480{counter.192.0.2.1/32watch}`, which has its own counter.
        // Caddy drops the unknown placeholder before it dials. Its brace is in a variable, as `import` undoes escapes.
        indent(&format!(
            r"https://{domain} {{
                # All addresses share these requests.
                @counted {{
                    path *
                {uncounted}}}
                reverse_proxy @counted {counted} {{
                    unhealthy_request_count {shared}
                    max_fails 1
                    lb_try_duration 1ns
                {options}}}
                reverse_proxy {upstream} {{
                    lb_try_duration 15s
                {options}}}
                handle_errors {{
                    # Once those are taken, each address has this many watches, and as many other requests.
                    @watch path */Watch*
                    vars @watch kind watch
                    vars port {port}{{counter.
                    @full vars {{http.error.status_code}} 503
                    reverse_proxy @full {{
                        dynamic a {ip} {{http.vars.port}}{{http.request.remote.host/32,64}}{{http.vars.kind}}}}
                        unhealthy_request_count {reserved}
                        max_fails 1
                    {options}}}
                    # A request that was not sent waits for a service that is restarting.
                    @down vars_regexp {{http.error.message}} ^dial
                    reverse_proxy @down {upstream} {{
                        lb_try_duration 15s
                    {options}}}
                }}
            }}"
        ))
    }
}

/// Indents as `caddy fmt` does, because Caddy warns about any other form.
fn indent(text: &str) -> String {
    let mut depth = 0;
    let mut indented = String::new();
    for line in text.lines().map(str::trim) {
        depth -= usize::from(line == "}");
        indented += &format!("{}{line}\n", "\t".repeat(depth));
        depth += usize::from(line.ends_with('{'));
    }
    indented
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum GlobalOptions {
    /// The file has a `servers` option, from the operator or an earlier setup.
    Present,
    /// With the file's new text.
    Added(String),
    /// The file may have other sites, which the limits could break.
    Withheld,
}

/// Decides what to add to Caddy's own file, in which the line `import` includes the sites.
pub(super) fn global_options(caddyfile: &str, import: &str) -> GlobalOptions {
    let lines: Vec<_> = caddyfile.split_inclusive('\n').collect();
    let is_code = |line: &str| !line.trim().is_empty() && !line.trim_start().starts_with('#');
    let has_option = |lines: &[&str], name| lines.iter().any(|line| line.split_whitespace().next() == Some(name));
    let start = lines.iter().position(|line| is_code(line)).filter(|&first| lines[first].trim() == "{");
    let end = start.and_then(|_| lines.iter().position(|line| line.trim_end() == "}"));
    let (global, rest) = lines.split_at(end.unwrap_or(0));
    if has_option(global, "servers") {
        return GlobalOptions::Present;
    }
    let is_known = |line: &str| !is_code(line) || line.trim() == import || PLACEHOLDER_SITE.contains(&line.trim());
    if has_option(global, "import") || !rest.iter().all(|line| is_known(line)) {
        return GlobalOptions::Withheld;
    }
    GlobalOptions::Added(match end {
        Some(_) => format!("{}{GLOBAL_OPTIONS}{}", global.concat(), rest.concat()),
        None => format!("{{\n{GLOBAL_OPTIONS}}}\n\n{caddyfile}"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const IMPORT: &str = "import /etc/kindred/Caddyfile";
    const DEBIAN: &str = "# A comment.\n\n:80 {\n\t# Another.\n\troot * /usr/share/caddy\n\n\tfile_server\n}\n";

    #[test]
    fn a_caddy_without_other_sites_gets_the_global_options_once() {
        let own = "# Ours.\n{\n\tpki {\n\t}\n";
        for (before, after) in [
            (String::new(), format!("{{\n{GLOBAL_OPTIONS}}}\n\n")),
            (format!("{DEBIAN}\n{IMPORT}\n"), format!("{{\n{GLOBAL_OPTIONS}}}\n\n{DEBIAN}\n{IMPORT}\n")),
            (format!("{own}}}\n{DEBIAN}"), format!("{own}{GLOBAL_OPTIONS}}}\n{DEBIAN}")),
        ] {
            assert_eq!(global_options(&after, IMPORT), GlobalOptions::Present);
            assert_eq!(global_options(&before, IMPORT), GlobalOptions::Added(after));
        }
    }

    #[test]
    fn other_sites_and_the_operators_options_are_left_alone() {
        for text in [
            "files.example.com {\n\tfile_server\n}\n",
            ":80 {\n\treverse_proxy localhost:8080\n}\n",
            "import sites/*\n",
            "{\n\timport options\n}\n",
            "{\n\tdebug\n",
        ] {
            assert_eq!(global_options(text, IMPORT), GlobalOptions::Withheld, "{text}");
        }
        let own = "{\n\tservers :443 {\n\t\tprotocols h1 h2\n\t}\n}\nfiles.example.com {\n}\n";
        assert_eq!(global_options(own, IMPORT), GlobalOptions::Present);
    }
}
