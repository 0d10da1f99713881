//! Determines a cluster's token from its servers' files. Performs no I/O.

use k3sup_rs_core::advice::Remedy;
use k3sup_rs_core::error::Failure;
use k3sup_rs_core::pki::Token;
use k3sup_rs_core::problem::Problem;
use k3sup_rs_core::secret::Secret;

/// The evidence about a cluster's token.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum TokenState {
    /// Every server was inspected, and none belongs to a cluster.
    #[default]
    NoCluster,
    /// The cluster has this token.
    Known(Token),
    /// The cluster rejects the tokens on its servers, and the known ones.
    Rejected,
    /// A cluster may exist, but its token cannot be determined, for this reason.
    Unknown(String),
}

/// The tokens on a cluster's servers.
#[derive(Clone, Debug, Default)]
pub struct TokenSurvey {
    /// The conclusion.
    pub state: TokenState,
    /// The tokens in the servers' files, including outdated ones.
    pub on_servers: Vec<Token>,
    /// The running servers whose data directory has another token than the cluster.
    pub outdated: Vec<String>,
    /// The servers that are configured to start with another token than the cluster's.
    pub misconfigured: Vec<String>,
    /// The reachable servers whose nodes do not respond.
    pub silent: Vec<String>,
    /// Whether the run is limited to such servers.
    pub targets_only_silent: bool,
    /// Whether the data is in an external datastore, which outlives the servers.
    pub has_external_datastore: bool,
}

/// The token files of one server.
#[derive(Clone, Debug, Default)]
pub(super) struct ServerTokens {
    pub(super) name: String,
    /// Whether the server's data directory could be read.
    pub(super) is_inspected: bool,
    pub(super) is_member: bool,
    pub(super) is_running: bool,
    /// The token that the node has written into its data directory.
    pub(super) stored: Option<Token>,
    /// The token that the node starts with, which a control node has written.
    pub(super) configured: Option<Token>,
}

/// The response of a running server that was asked which token it accepts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum ServerReply {
    Accepted(Secret),
    AllRejected,
    Unavailable,
}

/// Returns the tokens of `servers`, one for each password, starting with those that nodes wrote.
pub(super) fn tokens_of(servers: &[ServerTokens]) -> Vec<Token> {
    let stored = servers.iter().flat_map(|server| &server.stored);
    let mut tokens: Vec<Token> = Vec::new();
    for token in stored.chain(servers.iter().flat_map(|server| &server.configured)) {
        if tokens.iter().all(|other| other.password != token.password) {
            tokens.push(token.clone());
        }
    }
    tokens
}

pub(super) fn differs(token: Option<&Token>, password: &Secret) -> bool {
    token.is_some_and(|token| token.password != *password)
}

fn names(servers: &[ServerTokens], filter: impl Fn(&ServerTokens) -> bool) -> Vec<String> {
    servers.iter().filter(|server| filter(server)).map(|server| server.name.clone()).collect()
}

fn conclude(servers: &[ServerTokens], reply: ServerReply) -> TokenState {
    let members = names(servers, |server| server.is_member).join(", ");
    let uninspected = names(servers, |server| !server.is_inspected).join(", ");
    let mut stored = servers.iter().filter(|it| it.is_member).flat_map(|it| &it.stored);
    match (reply, stored.next()) {
        (ServerReply::Accepted(password), first) => {
            let ca_hash = first.and_then(|token| token.ca_hash.clone());
            TokenState::Known(Token { ca_hash, user: "server".to_owned(), password })
        }
        (ServerReply::AllRejected, _) => TokenState::Rejected,
        (_, Some(first)) if stored.all(|token| token.password == first.password) => {
            TokenState::Known(first.clone())
        }
        (_, Some(_)) => TokenState::Unknown(format!(
            "the tokens on {members} differ, and no running server can tell which is valid"
        )),
        _ if !members.is_empty() => {
            // K3s writes the token into its data directory only at the end of its first start.
            match tokens_of(servers).as_slice() {
                [only] if uninspected.is_empty() => TokenState::Known(only.clone()),
                _ => TokenState::Unknown(format!("the data on {members} has no server/token")),
            }
        }
        _ if uninspected.is_empty() => TokenState::NoCluster,
        _ => TokenState::Unknown(format!("{uninspected} cannot be inspected")),
    }
}

/// The advice for an inventory whose token is not the cluster's.
pub(super) const CORRECT_THE_TOKEN: &str =
    "remove `token` (or k3s-ansible's `k3s_token`), or set it to what `k3sup-rs token show` prints";

impl TokenSurvey {
    pub(super) fn new(servers: &[ServerTokens], reply: ServerReply) -> Self {
        let state = conclude(servers, reply);
        let mut survey = Self { state, on_servers: tokens_of(servers), ..Self::default() };
        if let TokenState::Known(Token { password, .. }) = &survey.state {
            survey.outdated = names(servers, |it| {
                it.is_member && it.is_running && differs(it.stored.as_ref(), password)
            });
            survey.misconfigured =
                names(servers, |it| it.is_member && differs(it.configured.as_ref(), password));
        }
        survey
    }

    /// Returns the cluster's token, if it is known.
    pub fn token(&self) -> Option<&Token> {
        if let TokenState::Known(token) = &self.state { Some(token) } else { None }
    }

    /// Returns whether a server has a token with `password`.
    pub fn is_on_a_server(&self, password: &Secret) -> bool {
        self.on_servers.iter().any(|token| token.password == *password)
    }

    /// Fails if the cluster is known to have another token than `configured`, the inventory's.
    pub fn check_configured(&self, configured: &Secret) -> Result<(), Failure> {
        let (Some(actual), Ok(parsed)) = (self.token(), Token::parse(configured.expose())) else {
            return Ok(());
        };
        let hashes = parsed.ca_hash.as_ref().zip(actual.ca_hash.as_ref());
        // K3s takes a short token that contains a colon for a password.
        let is_same_password = [&parsed.password, configured].contains(&&actual.password);
        // A parser may have taken the start of the ciphertext for a user's name.
        if !is_same_password && actual.password.expose().ends_with(",type:str]") {
            let message = "the cluster's token is SOPS ciphertext, which anybody who can read the encrypted file knows";
            let remedy = Remedy::run("token rotate").which("changes it to the decrypted `token`");
            return Err(Problem::new(message, remedy).into());
        }
        let message = if !is_same_password {
            "the token in the inventory is not the token that the servers have"
        } else if hashes.is_some_and(|(configured, actual)| configured != actual) {
            "the token in the inventory has the hash of another CA than the servers'"
        } else {
            return Ok(());
        };
        let remedy = Remedy::manual(CORRECT_THE_TOKEN);
        Err(Problem::new(message, remedy.then_again())
            .or(Remedy::run("token rotate").to("change the cluster's token"))
            .into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(name: &str, stored: &str, configured: &str) -> ServerTokens {
        ServerTokens {
            name: name.to_owned(),
            is_inspected: true,
            is_member: true,
            is_running: true,
            stored: Token::parse(stored).ok(),
            configured: Token::parse(configured).ok(),
        }
    }

    fn from_files(servers: &[&ServerTokens]) -> String {
        let servers: Vec<_> = servers.iter().copied().cloned().collect();
        match conclude(&servers, ServerReply::Unavailable) {
            TokenState::Known(token) => token.password.expose().to_owned(),
            TokenState::Unknown(reason) => reason,
            other => format!("{other:?}"),
        }
    }

    #[test]
    fn the_token_is_the_one_that_all_members_have_stored() {
        let unreachable = ServerTokens { name: "s3".to_owned(), ..ServerTokens::default() };
        let removed = ServerTokens { is_member: false, ..member("s2", "old", "old") };
        let first = member("s1", "right", "wrong");
        assert_eq!(from_files(&[&removed, &unreachable, &first]), "right");
        assert_eq!(from_files(&[&removed]), "NoCluster");
        assert_eq!(from_files(&[&removed, &unreachable]), "s3 cannot be inspected");
        assert!(from_files(&[&first, &member("s2", "old", "")]).contains("s1, s2 differ"));
        assert_eq!(from_files(&[&member("s1", "", "starting")]), "starting");
        assert_eq!(from_files(&[&member("s1", "", "")]), "the data on s1 has no server/token");
    }

    #[test]
    fn the_accepted_token_overrules_a_majority_of_files() {
        let servers =
            [member("s1", "old", "old"), member("s2", "old", "new"), member("s3", "new", "new")];
        let survey = TokenSurvey::new(&servers, ServerReply::Accepted(Secret::new("new")));
        assert_eq!(survey.token().unwrap().password.expose(), "new");
        assert_eq!(survey.outdated, ["s1", "s2"]);
        assert_eq!(survey.misconfigured, ["s1"]);
        assert_eq!(conclude(&servers[..1], ServerReply::AllRejected), TokenState::Rejected);
    }

    #[test]
    fn a_configured_token_must_match_in_password_and_ca() {
        let full = |digit: &str| format!("K10{}::server:a:b", digit.repeat(64));
        let survey = TokenSurvey::new(&[member("s1", &full("1"), "")], ServerReply::Unavailable);
        let matches = |text: &str| survey.check_configured(&Secret::new(text)).is_ok();
        assert!(matches(&full("1")) && matches("a:b"));
        assert!(!matches(&full("2")) && !matches("b"));
    }
}
