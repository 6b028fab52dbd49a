use config_documents::{Files, MemoryFiles};

use super::*;

const VALUE: &str = "kT4-vq9Lm2-Zx81p";
const WIREGUARD: &str = "yAnz5TF+lXXJte14tji3zlMNq+hd2rYUIgJBgB3fBmk=";

fn kinds(name: &str, text: &str) -> Vec<Kind> {
    find(&format!("default/app/{name}"), text.as_bytes()).iter().map(|credential| credential.kind).collect()
}

#[test]
fn literal_values_are_found_in_every_syntax() {
    for (name, line) in [
        ("a.yml", "db_password: \"VALUE\""),
        ("a.yml", "  - password: VALUE  # the first"),
        ("a.yml", "db: { user: app, password: VALUE, port: 5432 }"),
        ("a.yml", "passphrase: 'correct horse battery staple'"),
        ("a.json", r#"{"user":"app","clientSecret":"VALUE"}"#),
        ("a.toml", "secret = 'VALUE'"),
        ("a.ini", "password = hunter2"),
        ("a.ini", "password = sesame"),
        ("a.ini", "password = VALUE-key"),
        ("a.ini", "password = correct-horse-battery-secret"),
        ("a.ini", "password = Pa$$w0rd(1"),
        ("a.env", "export PGPASSWORD=VALUE"),
        ("a.env", "API_TOKEN=9f8a7b6c5d4e3f2a1b0c"),
        ("a.env", "SECRET_KEY=/9f8a7b6c5d4e3f2a1b0cQ=="),
        ("a.service", "Environment=\"DB_PASS=VALUE\" A=1"),
        ("a.conf", "host=db user=app password=VALUE sslmode=require"),
        ("a.conf", "requirepass VALUE"),
        ("a.conf", "bindpw VALUE"),
        ("a.conf", "\tsecret \"VALUE\";"),
        ("a.conf", "machine example.com login app password VALUE"),
        ("a.conf.j2", "user={{ user }} password=VALUE"),
        ("a.xml", "<db><password>VALUE</password></db>"),
        ("a.xml", "<user name=\"app\" password=\"VALUE\"/>"),
        ("a.php", "define('DB_PASSWORD', 'VALUE');"),
        ("a.php", "$config['password'] = 'VALUE';"),
        ("a.sh", "mysql --password=VALUE app"),
        ("a.sql", "CREATE USER app PASSWORD 'VALUE';"),
    ] {
        assert_eq!(kinds(name, &line.replace("VALUE", VALUE)), [Kind::Password(Form::Setting)], "{line}");
    }
}

#[test]
fn urls_keys_and_tokens_are_found() {
    let random = "q7Rk2Lm9".repeat(5);
    for (name, text, form) in [
        ("a.conf", format!("url = postgres://app:{VALUE}@db/app"), Form::Url),
        ("a.conf", format!("redis://:{VALUE}@{{{{ host }}}}"), Form::Url),
        ("wg0.conf", format!("PrivateKey = {WIREGUARD}"), Form::WireGuard),
        ("wg0.conf", format!("PresharedKey={WIREGUARD}"), Form::WireGuard),
        ("privatekey", format!("{WIREGUARD}\n"), Form::WireGuard),
        ("a.conf", format!("# ghp_{random}"), Form::Token),
        ("a.conf", format!("id AKIA{}", "Q7RK".repeat(4)), Form::Token),
        ("a.conf", format!("login ect_0a1b2c3d4e5f_{random}"), Form::Token),
        ("a.conf", format!("proxy_set_header Authorization \"Bearer {random}\";"), Form::Token),
    ] {
        assert_eq!(kinds(name, &text), [Kind::Password(form)], "{text}");
    }
}

#[test]
fn what_only_stands_for_a_password_passes() {
    let values = "changeme CHANGE_ME <password> your-password ******** xxxxxxxx secret none false ${DB_PASS} $PASS %s \
        @PASSWORD@ _DBC_DBPASS_ DB_PASS_HERE vault_db_password /etc/app/password </etc/app/key db.txt file:db env:PASS \
        $6$salt$q7Rk2Lm9 $2y$10$q7Rk2Lm9 {SSHA}q7Rk2Lm9 SCRAM-SHA-256$4096:q7Rk md55f4dcc3b5aa765d61d8327deb882cf99 \
        *2470C0C06DEE42FD1618BB99005ADCA2EC9D1E19 !vault *anchor getenv(\"PASS\") Passwort パスワード";
    for value in values.split(' ').chain(["", "\"\"", "{{ secret('db') }}", "\"{{ db }}\"", "'Mot de passe'"]) {
        for line in [format!("password = {value}"), format!("password: {value}"), format!("PASSWORD={value}")] {
            assert_eq!(kinds("a.conf", &line), [], "{line}");
        }
    }
}

#[test]
fn lines_that_only_mention_passwords_pass() {
    for (name, text) in [
        ("a.conf", "# password = hunter2"),
        ("a.conf", "password_file = db1\nPasswordAuthentication no\nupdate_password: on_create"),
        ("a.conf", "proxy_pass backend1;\nfastcgi_pass php8;\nProxyPass /app http://app1/"),
        ("a.conf", "url = https://app:{{ secret('db') }}@db/ https://app:password@db/ https://db:8443/a@b"),
        ("a.conf", "token = session\nkey = 9f8a7b6c5d4e3f2a1b0c\nid = AKIAIOSFODNN7EXAMPLE"),
        ("nsswitch.conf", "passwd: files systemd\npasswd: compat"),
        ("ldap.conf", "pam_password exop\npam_password crypt"),
        ("stream.conf", "pass 127.0.0.1:8000;"),
        ("a.yml", "secret: my-tls-secret\npass: passed"),
        ("common-password", "password required pam_unix.so sha512"),
        ("sudoers", "ops ALL=(root) NOPASSWD: SERVICES2"),
        ("wg0.conf", &format!("PublicKey = {WIREGUARD}")),
        ("public.key", WIREGUARD),
        ("services.toml", "roles.notes = { secret = \"notes-db\" }"),
        ("a.container", "[Container]\nSecret=notes-db,type=env"),
        ("a.conf.j2", "{% set password = other1 %}{{ url(password=other1) }}"),
        ("a.py", "password = arguments\nurl = \"password=\" + word + \"&a=1\""),
        ("a.sh", "PASSWORD=\"prefix-$NAME\"\necho \"Password: \" \"a\"\neccfg secret set db-password=file1"),
        ("a.xml", "<a><!--\n<password>qwerty</password>\n--></a>"),
        ("a.bin", "\0\0\0\0\npassword = hunter2"),
    ] {
        assert_eq!(kinds(name, text), [], "{text}");
    }
}

#[test]
fn password_is_the_same_however_it_is_saved() {
    let plain = format!("password = {VALUE}\n# Größe\nsecret = {VALUE}\n");
    let windows = format!("\u{feff}{}", plain.replace('\n', "\r\n"));
    let found = |data: &[u8]| Vec::from_iter(find("a.ini", data).iter().map(|one| (one.line, one.fingerprint)));
    let expected = found(plain.as_bytes());
    assert_eq!(Vec::from_iter(expected.iter().map(|(line, _)| *line)), [1, 3]);
    for saved in [
        windows.clone().into_bytes(),
        windows.encode_utf16().flat_map(u16::to_le_bytes).collect(),
        windows.encode_utf16().flat_map(u16::to_be_bytes).collect(),
        plain.chars().map(|c| u8::try_from(c).unwrap()).collect(),
        plain.replace(" = ", "\t=\t").trim_end().into(),
    ] {
        assert_eq!(found(&saved), expected, "{saved:?}");
    }
}

#[test]
fn only_units_may_not_call_secret() {
    let text = "[Service]\nEnvironment=A={{ secret('a') }}\n";
    for name in ["a.service.j2", "a.service.d/own.conf.j2", "service.d/all.conf.j2", "a.container.j2"] {
        assert_eq!(kinds(name, text), [Kind::SecretInUnit], "{name}");
    }
    for name in ["a.env.j2", "conf.d/a.conf.j2", "a.netdev.j2", "a.network.j2", "a.service"] {
        assert_eq!(kinds(name, text), [], "{name}");
    }
    assert_eq!(kinds("search.path.j2", "{{ secret('a') }}"), []);
}

#[test]
fn refusal_has_the_commands_and_no_value() {
    let refusal = |path: &str| {
        find(path, format!("a: 1\ndb_password: {VALUE}").as_bytes())[0]
            .refusal(path, &mut SecretNames::new([]))
            .to_string()
    };
    assert_eq!(
        refusal("default/app/db.yml"),
        "default/app/db.yml:2:1: this is a password: once committed, it stays in the history, which every node has; hint: \
         store it with `eccfg secret set app-db-password --service app --group all`, then write \
         {{ secret('app-db-password') }} in its place, and rename the file to default/app/db.yml.j2; if it is meant to be \
         public, list its path under allow_passwords in .gate.toml"
    );
    assert!(
        refusal("web/vars.yml").contains("--group GROUP`, then write \"{{ secret('db-password') }}\" in its place")
    );
}

#[test]
fn suggested_name_replaces_no_secret() {
    let secrets = [(".secrets/app-password.ref.toml", ""), ("global/.secrets/app-password-2.ref.toml", "")];
    let tree = MemoryFiles::from_texts(secrets);
    let mut names = SecretNames::new([&tree as &dyn Files]);
    let path = "default/app/a.env";
    let urls = format!("A=redis://:{VALUE}@a\nB=redis://:{VALUE}7@b\nC=redis://:{VALUE}@c");
    let found = find(path, urls.as_bytes());
    assert_eq!(found.len(), 3);
    for (credential, name) in found.iter().zip(["app-password-3", "app-password-4", "app-password-3"]) {
        let refusal = credential.refusal(path, &mut names).to_string();
        assert!(refusal.contains(&format!("`eccfg secret set {name} --service")), "{refusal}");
    }
}
