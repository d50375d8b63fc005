//! The losses that only a gateway sees. A stranger can cause them cheaply, so they never page anyone.

macro_rules! refusals {
    ($($variant:ident $name:literal: $meaning:literal, $advice:literal;)*) => {
        /// Why a gateway did not serve a user.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum GatewayRefusal {
            $($variant,)*
        }

        impl GatewayRefusal {
            pub fn from_name(name: &str) -> Option<Self> {
                match name {
                    $($name => Some(Self::$variant),)*
                    _ => None,
                }
            }

            /// The reason of a [`super::Loss`].
            pub fn name(self) -> &'static str {
                match self {
                    $(Self::$variant => $name,)*
                }
            }

            /// A clause about the affected users.
            pub fn meaning(self) -> &'static str {
                match self {
                    $(Self::$variant => $meaning,)*
                }
            }

            /// A sentence for the operator.
            pub fn advice(self) -> &'static str {
                match self {
                    $(Self::$variant => $advice,)*
                }
            }
        }
    };
}

refusals! {
    Origin "GATEWAY_ORIGIN": "a gateway refuses their page's origin",
        "Compare the gateway's --allow-origin with the page's origin.";
    LoginAudience "GATEWAY_LOGIN_AUDIENCE": "a gateway refuses the audience of their login",
        "Compare the gateway's JWT audience with that of the login's tokens.";
    LoginIssuer "GATEWAY_LOGIN_ISSUER": "a gateway refuses the issuer of their login",
        "Compare the gateway's JWT issuer with that of the login's tokens.";
    LoginKeys "GATEWAY_LOGIN_KEYS": "a gateway has no key that verifies their login",
        "Check that the gateway can load the identity provider's current keys.";
    LoginTime "GATEWAY_LOGIN_TIME": "their login has expired, or is not valid yet",
        "Check the clocks of the gateway and the identity provider, and that the app refreshes its login.";
    Login "GATEWAY_LOGIN": "a gateway finds no valid login in their calls",
        "Check the login token that the app sends, and that no proxy removes it.";
    ProofUrl "GATEWAY_PROOF_URL": "a gateway expects another URL in their DPoP proofs",
        "Compare the gateway's --public-url with the URL that the app calls.";
    Proof "GATEWAY_PROOF": "a gateway refuses their DPoP proofs",
        "Check that the app sends DPoP proofs, and that no proxy removes them.";
    Token "GATEWAY_TOKEN": "a gateway refuses their session tokens",
        "Check the gateway's clock, and that no proxy removes the Authorization header.";
    Method "GATEWAY_METHOD": "a gateway does not allow a method that they call",
        "Check the gateway's --allow-method and its login settings.";
    Path "GATEWAY_PATH": "their calls reach a gateway with a path prefix",
        "Make the proxy in front of the gateway remove the prefix.";
    Request "GATEWAY_REQUEST": "their requests reach a gateway malformed or incomplete",
        "Check what the proxy in front of the gateway does to requests.";
    Size "GATEWAY_SIZE": "their requests are too large for a gateway",
        "Check the size of the app's cookies, tokens and envelopes.";
    Rate "GATEWAY_RATE": "a gateway limits their addresses",
        "Check the gateway's --trusted-proxy and its limits per address.";
    Busy "GATEWAY_BUSY": "a gateway is at its limits",
        "Add gateways, or raise their limits.";
    NoCredit "GATEWAY_NO_CREDIT": "they wait in line because the nodes are overloaded",
        "Look for a slow node in `kindred ctl status`, or add nodes and shards. More gateways do not help.";
    NoNode "GATEWAY_NO_NODE": "a gateway gets no answer from the nodes",
        "Check the network and the certificates between the gateway and the nodes.";
    Tls "GATEWAY_TLS": "their TLS handshakes with a gateway fail",
        "Check the gateway's public certificate and its chain.";
    Reconnects "GATEWAY_RECONNECTS": "their connections to a gateway keep breaking",
        "Check the timeouts and the buffering of the proxy in front of the gateway.";
    Renewals "GATEWAY_RENEWALS": "they renew their tokens again and again",
        "Find out what refuses the tokens: check the URL, clock and keys of the app's API.";
}
