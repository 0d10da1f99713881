//! Password hashes in the `/etc/shadow` format.

use base64::Engine as _;
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use md5::{Digest as _, Md5};
use minijinja::value::Value;
use minijinja::{Environment, Error};

use super::{add_filter, invalid, string_of};
use crate::scope::lookup_context;

/// The alphabet of password hashes.
const CRYPT_ALPHABET: &[u8; 64] =
    b"./0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";

/// The number of rounds that a password hash implies when it has no `rounds=` field.
const IMPLICIT_ROUNDS: u32 = 5_000;

/// The default bcrypt cost.
const BCRYPT_COST_DEFAULT: u32 = 12;

pub(super) fn register(env: &mut Environment<'static>) {
    add_filter(env, "password_hash", |value, args| {
        let name = args.text("hashtype")?;
        let scheme = PasswordScheme::from_name(name.as_deref().unwrap_or("sha512"))?;
        let salt = args.text("salt")?.filter(|salt| !salt.is_empty());
        let size = args.size("salt_size")?.filter(|size| *size > 0);
        let rounds = args.integer("rounds")?.filter(|rounds| *rounds != 0);
        let rounds = rounds.map(|rounds| u32::try_from(Value::from(rounds))).transpose()?;
        let ident = args.text("ident")?;
        let salt = salt.map_or_else(|| scheme.random_salt(size), Ok)?;
        let options = HashOptions { salt: &salt, rounds, ident: ident.as_deref() };
        scheme.hash(string_of(value)?, options).map(Value::from)
    });
}

/// An algorithm for hashing passwords.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum PasswordScheme {
    Md5,
    Bcrypt,
    Sha256,
    Sha512,
}

/// The parameters of one password hash.
#[derive(Clone, Copy)]
pub(crate) struct HashOptions<'a> {
    pub(crate) salt: &'a str,
    pub(crate) rounds: Option<u32>,
    /// The version of bcrypt.
    pub(crate) ident: Option<&'a str>,
}

impl PasswordScheme {
    pub(crate) fn from_name(name: &str) -> Result<Self, Error> {
        match name {
            "md5" | "md5_crypt" => Ok(Self::Md5),
            "blowfish" | "bcrypt" => Ok(Self::Bcrypt),
            "sha256" | "sha256_crypt" => Ok(Self::Sha256),
            "sha512" | "sha512_crypt" => Ok(Self::Sha512),
            _ => Err(invalid(format!(
                "the password hash `{name}` is not supported; use sha512, sha256, bcrypt or md5"
            ))),
        }
    }

    fn check_salt_length(self, length: usize) -> Result<(), Error> {
        match (self, self.salt_length()) {
            (Self::Bcrypt, exact) if length != exact => {
                Err(invalid(format!("a bcrypt salt must have {exact} characters")))
            }
            (_, most) if length > most => {
                Err(invalid(format!("the salt must have at most {most} characters")))
            }
            _ => Ok(()),
        }
    }

    fn salt_length(self) -> usize {
        match self {
            Self::Md5 => 8,
            Self::Bcrypt => 22,
            Self::Sha256 | Self::Sha512 => 16,
        }
    }

    /// Returns a random salt, by default the longest that the scheme takes.
    pub(crate) fn random_salt(self, length: Option<usize>) -> Result<String, Error> {
        let length = length.unwrap_or(self.salt_length());
        self.check_salt_length(length)?;
        let mut bytes = vec![0; length];
        lookup_context()?.random(&mut bytes).map_err(invalid)?;
        Ok(bytes.into_iter().filter_map(|byte| crypt_letter(byte.into())).collect())
    }

    pub(crate) fn hash(self, password: &str, options: HashOptions<'_>) -> Result<String, Error> {
        let HashOptions { salt, rounds, ident } = options;
        self.check_salt_length(salt.len())?;
        if !salt.bytes().all(|byte| CRYPT_ALPHABET.contains(&byte)) {
            return Err(invalid("a salt must consist of letters, digits, dots and slashes"));
        }
        match self {
            Self::Bcrypt => bcrypt_hash(password, options),
            _ if ident.is_some() => Err(invalid("`ident` applies only to bcrypt")),
            Self::Md5 if rounds.is_some() => Err(invalid("`rounds` does not apply to md5")),
            Self::Md5 => Ok(md5_hash(password.as_bytes(), salt)),
            Self::Sha256 | Self::Sha512 => self.sha_hash(password.as_bytes(), salt, rounds),
        }
    }

    fn sha_hash(self, password: &[u8], salt: &str, rounds: Option<u32>) -> Result<String, Error> {
        let rounds = rounds.unwrap_or(if self == Self::Sha512 { 656_000 } else { 535_000 });
        let params = sha_crypt::Params::new(rounds)
            .map_err(|_| invalid("`rounds` must be from 1000 to 999999999"))?;
        // The bytes are encoded in triples whose indexes advance by a fixed step.
        let (id, digits) = if self == Self::Sha512 {
            let hash = sha_crypt::sha512_crypt(password, salt.as_bytes(), params);
            let order = (0..21).flat_map(|n| [0, 21, 42].map(|offset| (n * 22 + offset) % 63));
            (6, encode(&hash, order.chain([63])))
        } else {
            let hash = sha_crypt::sha256_crypt(password, salt.as_bytes(), params);
            let order = (0..10).flat_map(|n| [0, 10, 20].map(|offset| (n * 21 + offset) % 30));
            (5, encode(&hash, order.chain([31, 30])))
        };
        let rounds_field =
            if rounds == IMPLICIT_ROUNDS { String::new() } else { format!("rounds={rounds}$") };
        Ok(format!("${id}${rounds_field}{salt}${digits}"))
    }
}

fn bcrypt_hash(password: &str, options: HashOptions<'_>) -> Result<String, Error> {
    let version = match options.ident {
        None | Some("2b") => bcrypt::Version::TwoB,
        Some("2a") => bcrypt::Version::TwoA,
        Some("2y") => bcrypt::Version::TwoY,
        Some(other) => return Err(invalid(format!("`ident` must be 2a, 2b or 2y, not `{other}`"))),
    };
    // The last character of a salt has four unused bits.
    let config = GeneralPurposeConfig::new()
        .with_decode_allow_trailing_bits(true)
        .with_decode_padding_mode(DecodePaddingMode::RequireNone);
    let salt = GeneralPurpose::new(&base64::alphabet::BCRYPT, config).decode(options.salt).ok();
    let salt = salt
        .and_then(|salt| salt.try_into().ok())
        .ok_or_else(|| invalid("the bcrypt salt is not valid"))?;
    bcrypt::hash_with_salt(password, options.rounds.unwrap_or(BCRYPT_COST_DEFAULT), salt)
        .map(|parts| parts.format_for_version(version))
        .map_err(|error| invalid(error.to_string()))
}

/// Implements the MD5-based scheme of `crypt(3)`.
fn md5_hash(password: &[u8], salt: &str) -> String {
    let alternate = Md5::digest([password, salt.as_bytes(), password].concat());
    let mut input = [password, b"$1$", salt.as_bytes()].concat();
    input.extend(alternate.iter().cycle().take(password.len()));
    let lengths = std::iter::successors(Some(password.len()), |length| Some(length / 2));
    for length in lengths.take_while(|length| *length > 0) {
        input.extend(if length % 2 == 1 { Some(&0) } else { password.first() });
    }
    let mut hash = Md5::digest(input).to_vec();
    for round in 0..1000 {
        let (first, last) =
            if round % 2 == 1 { (password, hash.as_slice()) } else { (hash.as_slice(), password) };
        let unless_multiple =
            |divisor: u32, bytes| if round % divisor == 0 { &[][..] } else { bytes };
        let input =
            [first, unless_multiple(3, salt.as_bytes()), unless_multiple(7, password), last];
        hash = Md5::digest(input.concat()).to_vec();
    }
    let order = [0, 6, 12, 1, 7, 13, 2, 8, 14, 3, 9, 15, 4, 10, 5, 11];
    format!("$1${salt}${}", encode(&hash, order.into_iter()))
}

/// Returns the letter for the lowest six bits of `bits`.
fn crypt_letter(bits: usize) -> Option<char> {
    CRYPT_ALPHABET.get(bits % 64).copied().map(char::from)
}

/// Encodes the bytes of `hash` at the indexes `order` in the crypt alphabet, three at a time.
fn encode(hash: &[u8], order: impl Iterator<Item = usize>) -> String {
    let bytes: Vec<usize> =
        order.filter_map(|index| hash.get(index).copied().map(usize::from)).collect();
    let letters = |group: &[usize]| {
        let bits = group.iter().fold(0, |bits, byte| bits << 8 | byte);
        (0..=group.len()).filter_map(move |index| crypt_letter(bits >> (6 * index)))
    };
    bytes.chunks(3).flat_map(letters).collect()
}
