//! Tells a password from what else stands in its place: a switch, a placeholder, a variable, a path or a hash.

const MIN_BYTES: usize = 4;
const MIN_GENERATED_BYTES: usize = 16;

/// Values that choose a behaviour or a source, such as those of `nsswitch.conf`.
const KEYWORDS: &str = "always ask auto clear compat crypt default disable disabled empty enable enabled encrypted exop \
    failed false file files hash hashed hidden ignore ldap local never none null optional passed plain prompt random \
    required sha256 sha512 stdin string system systemd text true undef undefined unset winbind";
/// With one of these, a value asks to be replaced.
const PLACEHOLDER_PARTS: &str =
    "changeme changethis dummy example fixme goeshere placeholder redacted replaceme todo xxx";
/// The words for a credential, and those that stand around them in a placeholder or in the name of a variable.
const NOUNS: &str = "key pass passphrase passwd password pw pwd secret token";
const DETERMINERS: &str = "a db my new some the user your";
const EXTENSIONS: &str = "cf conf db env html json key pem php txt yaml yml";
/// These begin a variable or an expression in some language.
const SUBSTITUTIONS: [&str; 10] = ["${", "$(", "{{", "{%", "%{", "%(", "#{", "<%", "<?", "`"];
/// These begin a hash, a ciphertext, or a reference to the place that has the value.
const SCHEMES: [&str; 14] = [
    "scram-sha-",
    "pbkdf2",
    "grub.pbkdf2",
    "sha1:",
    "sha256:",
    "sha512:",
    "enc[",
    "enc(",
    "env:",
    "file:",
    "exec:",
    "vault:",
    "pkcs11:",
    "os.environ",
];

/// Whether the value of a password's key is the password itself.
pub(super) fn is_literal(value: &str) -> bool {
    let others = [is_switch, is_placeholder, is_variable, is_place, is_hash, is_label];
    !others.iter().any(|is_other| is_other(value))
}

/// Whether a value is too long and too mixed to be a name.
pub(super) fn looks_generated(value: &str) -> bool {
    let has_mixed_word = value.split(['-', '_', '.']).any(|word| word.len() >= 8 && is_mixed(word));
    value.len() >= MIN_GENERATED_BYTES && !value.contains(' ') && has_mixed_word
}

fn is_mixed(word: &str) -> bool {
    word.contains(|c: char| c.is_ascii_digit()) && word.contains(|c: char| c.is_ascii_alphabetic())
}

fn is_among(word: &str, list: &str) -> bool {
    list.split(' ').any(|listed| listed.eq_ignore_ascii_case(word))
}

fn is_switch(value: &str) -> bool {
    value.len() < MIN_BYTES || is_among(value, KEYWORDS)
}

fn is_placeholder(value: &str) -> bool {
    let letters: String = value.chars().filter(char::is_ascii_alphabetic).map(|c| c.to_ascii_lowercase()).collect();
    let is_framed = [('<', '>'), ('[', ']'), ('{', '}'), ('(', ')'), ('@', '@'), ('%', '%'), ('_', '_'), ('#', '#')]
        .iter()
        .any(|(open, close)| value.starts_with(*open) && value.ends_with(*close));
    is_framed
        || !value.contains(char::is_alphanumeric)
        || !looks_generated(value) && PLACEHOLDER_PARTS.split(' ').any(|part| letters.contains(part))
        || letters.starts_with("your")
        || is_noun(value)
        || is_name_of_secret(value)
}

/// Whether a value only says what it stands for, as `mypassword` and `vault_db_password` do.
fn is_noun(value: &str) -> bool {
    let lower = value.to_ascii_lowercase();
    let Some(rest) = NOUNS.split(' ').find_map(|noun| lower.strip_suffix(noun)) else { return false };
    let is_identifier =
        rest.ends_with(['_', '.']) && rest.chars().all(|c| c.is_ascii_alphanumeric() || "_.".contains(c));
    let is_camel_case = value.starts_with(char::is_lowercase)
        && value[rest.len()..].starts_with(char::is_uppercase)
        && value.chars().all(char::is_alphabetic);
    rest.is_empty() || is_identifier || is_camel_case || is_among(rest.trim_suffix('-'), DETERMINERS)
}

/// Such as `my-tls-secret`. More words are a passphrase.
fn is_name_of_secret(value: &str) -> bool {
    value.ends_with("-secret")
        && value.split('-').count() <= 3
        && value.chars().all(|c| c.is_ascii_lowercase() || c == '-')
}

fn is_variable(value: &str) -> bool {
    let is_name = |name: &str| name.chars().all(|c| c.is_ascii_alphabetic() || "_-".contains(c));
    let is_call = value.split_once(['(', '[']).is_some_and(|(name, _)| name.split('.').all(is_name))
        && value.ends_with([')', ']', '(', '[']);
    // YAML has tags, anchors and aliases.
    let is_reference = value.strip_prefix(['!', '&', '*', '@', ':', '-']).is_some_and(is_name);
    value.trim_prefix('\\').starts_with(['$', '%'])
        || is_reference
        || SUBSTITUTIONS.iter().any(|mark| value.contains(mark))
        || is_call
        || value.contains('_') && value.chars().all(|c| c.is_ascii_uppercase() || c == '_')
}

fn is_place(value: &str) -> bool {
    let path = value.trim_start_matches(['<', '@', '!', '|']);
    // One in 64 values in base64 begins with a slash.
    let is_base64 = value.ends_with('=') && looks_generated(value);
    let extension = value.split(['.', '?']).skip(1).find(|part| is_among(part, EXTENSIONS));
    ["/", "./", "../", "~/"].iter().any(|start| path.starts_with(start)) && !is_base64
        || value.contains("://")
        || value.parse::<std::net::SocketAddr>().is_ok()
        || extension.is_some()
}

/// The hashes of crypt begin with `$`, so they pass as variables.
fn is_hash(value: &str) -> bool {
    let lower = value.to_ascii_lowercase();
    let has_digits = |prefix: &str, count: usize| {
        lower.strip_prefix(prefix).is_some_and(|hex| hex.len() == count && hex.bytes().all(|b| b.is_ascii_hexdigit()))
    };
    let has_scheme = lower.starts_with('{') && !lower.starts_with("{plain") && !lower.starts_with("{clear");
    // A locked account, and the hashes of PostgreSQL and MySQL.
    let is_stored = lower.starts_with("!$") || has_digits("md5", 32) || has_digits("*", 40);
    has_scheme || is_stored || SCHEMES.iter().any(|scheme| lower.starts_with(scheme))
}

/// A prompt, or the word for "password" in some language.
fn is_label(value: &str) -> bool {
    let names_itself = value.split(|c: char| !c.is_ascii_alphabetic()).any(|word| is_among(word, NOUNS));
    let is_word = value.chars().skip(1).all(char::is_lowercase);
    let is_sentence = value.contains(' ') && !value.contains(|c: char| c.is_ascii_digit());
    let is_title = value.starts_with(char::is_uppercase) && (is_word || is_sentence);
    let is_other_script = !value.contains(|c: char| c.is_ascii_alphanumeric());
    is_title || is_other_script || value.ends_with(':') || value.contains(' ') && names_itself
}
