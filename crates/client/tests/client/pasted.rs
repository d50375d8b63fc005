//! Pasted QR payloads, codes, tokens and ids: escaping and wrapping never change the value, and damage is refused.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use kindred_client::Qr;
use kindred_core::crypto::canonical::{REF_LEN, TicketKey};
use kindred_core::id::{PublicKey, TicketId, hex};
use kindred_test_support::fuzz::{self, Random};
use kindred_wire::{convert, pasted};

fn bytes<const N: usize>(random: &mut Random) -> [u8; N] {
    std::array::from_fn(|_| random.next().to_be_bytes()[0])
}

fn payload(random: &mut Random) -> (Qr, String) {
    let reference = bytes::<REF_LEN>(random);
    let key = bytes(random);
    let r = URL_SAFE_NO_PAD.encode(reference);
    let k = URL_SAFE_NO_PAD.encode(key);
    let qr = Qr { reference: reference.into(), device_key: PublicKey::ed25519(key), region: "eu-west.1".into() };
    (qr, format!("kindred://link/1?r={r}&k={k}&n={}&g=eu-west.1", URL_SAFE_NO_PAD.encode([0xFB; 24])))
}

fn percent_encode(text: &str) -> String {
    let encode = |byte: u8| if byte.is_ascii_alphanumeric() { char::from(byte).into() } else { format!("%{byte:02X}") };
    text.bytes().map(encode).collect()
}

/// Applies what a chain of browsers and chat programs might do.
fn mangle(random: &mut Random, text: &str) -> String {
    let mut text = match random.below(5) {
        0 => text.replace("--", "—").replace('-', "–"),
        1 => text.replace('_', "\\_").replace('&', "\\&").replace('?', "\\?"),
        2 => text.replace('&', "\\u0026").replace('/', "\\/"),
        3 => text.replace('&', "&#38;").replace('-', "&#x2011;"),
        _ => text.to_owned(),
    };
    for _ in 0..random.below(3) {
        text = if random.below(2) == 0 { percent_encode(&text) } else { text.replace('&', "&amp;") };
    }
    for _ in 0..random.below(4) {
        let at = text.floor_char_boundary(random.below(text.len()));
        let breaks = [" ", "\n", "\r\n", "\t", "\u{a0}", "\u{200b}", "\u{ad}", "\u{feff}", "\u{202c}"];
        text.insert_str(at, breaks[random.below(breaks.len())]);
    }
    let wrappers = [("", ""), ("\"", "\""), ("<", ">"), ("```\n", "\n```"), ("“", "”"), ("(", ")"), ("> **", "**")];
    let (open, close) = wrappers[random.below(wrappers.len())];
    format!("{open}{text}{close}{}", ["", ".", ",", "!", "?\n"][random.below(5)])
}

#[test]
fn escaping_and_wrapping_preserve_the_value() {
    let mut random = Random::new(1);
    for _ in 0..fuzz::rounds(2_000) {
        let (qr, text) = payload(&mut random);
        let text = mangle(&mut random, &text);
        assert_eq!(text.parse(), Ok(qr), "{text:?}");

        let id: [u8; 16] = bytes(&mut random);
        let text = mangle(&mut random, &hex(&id));
        assert_eq!(pasted::hex_id(&text), Some(id), "{text:?}");

        let code = TicketKey([7; 32]).code(&TicketId(id));
        let text = mangle(&mut random, &code.formatted().to_lowercase());
        assert!(convert::decode_code(&text).is_ok_and(|typed| typed.matches(&code)), "{text:?}");

        let token = format!("eyJh.eyJz.{}", URL_SAFE_NO_PAD.encode(bytes::<64>(&mut random)));
        let text = mangle(&mut random, &format!("Authorization: Bearer {token}"));
        assert_eq!(pasted::token(&text), token, "{text:?}");
    }
}

#[test]
fn payload_is_found_in_links_and_quoted_mail() {
    let (qr, text) = payload(&mut Random::new(2));
    for pasted in [
        format!("[{text}]({text})"),
        format!("<{text}|{text}>"),
        format!("<a href=\"{text}\">link</a>"),
        format!("Scan this: {}", text.replace("kindred", "Kindred")),
        format!("> {}\n> {}", &text[..40], &text[40..]),
        format!("https://redirect.example/?url={}&source=mail", percent_encode(&text)),
        format!("https://redirect.example/?q={}&sa=D&r=1", percent_encode(&text)),
        format!("[{}…]({text})", &text[..40]),
        format!("{}<wbr>{}", &text[..40], &text[40..]),
        format!("\"{}\\r\\n{}\\n\"", &text[..40].replace('=', "\\u003D"), &text[40..]),
    ] {
        assert_eq!(pasted.parse().as_ref(), Ok(&qr), "{pasted}");
    }
}

#[test]
fn payload_is_found_in_the_fragment_of_an_https_link() {
    let mut random = Random::new(4);
    for url in ["https://link.example.com/link", "https://[fd00::20]:7443/phone", "https://a.example/kindred?r=1&k=2"] {
        for _ in 0..fuzz::rounds(100) {
            let (qr, text) = payload(&mut random);
            let link = format!("{url}#{text}");
            for pasted in [mangle(&mut random, &link), format!("{url}#{}", percent_encode(&text)), link] {
                assert_eq!(pasted.parse().as_ref(), Ok(&qr), "{pasted:?}");
            }
        }
        assert!(url.parse::<Qr>().unwrap_err().contains("must contain kindred://link/1?"));
    }
}

#[test]
fn damaged_payload_never_names_another_ticket() {
    let mut random = Random::new(3);
    for _ in 0..fuzz::rounds(2_000) {
        let (qr, text) = payload(&mut random);
        let (_, other) = payload(&mut random);
        let from = random.below(text.len());
        let to = from + 1 + random.below(text.len() - from);
        let cut = format!("{}{}", &text[..from], &text[to..]);
        let doubled = format!("{}{}", &text[..to], &text[from..]);
        for damaged in [cut, doubled] {
            if let Some(parsed) = Qr::parse(&mangle(&mut random, &damaged)) {
                assert_eq!(parsed.ticket(), qr.ticket(), "{damaged}");
            }
        }
        assert!(format!("{text}\n{other}").parse::<Qr>().unwrap_err().contains("different QR codes"));
        assert!(text[..70].parse::<Qr>().unwrap_err().contains("device key (k)"));
    }
}
