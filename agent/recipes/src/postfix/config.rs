//! `main.cf` and `master.cf` as `postconf` prints them: with the defaults, and with all variables expanded.

use std::collections::BTreeMap;

use agent_machine::error::Result;
use agent_machine::program::run;

/// The keys of `master.cf` are `SERVICE/TYPE/command`, and `SERVICE/TYPE/NAME` for an option `-o`.
pub(super) struct Config(BTreeMap<String, String>);

impl Config {
    pub(super) fn read() -> Result<Config> {
        let mut text = run(&["postconf", "-x"])?.stdout;
        text.push_str(&run(&["postconf", "-F", "*/*/command"])?.stdout);
        text.push_str(&run(&["postconf", "-xP"])?.stdout);
        Ok(Config::parse(&text))
    }

    pub(super) fn parse(text: &str) -> Config {
        let pairs = text.lines().filter_map(|line| line.split_once('='));
        Config(pairs.map(|(name, value)| (name.trim().to_owned(), value.trim().to_owned())).collect())
    }

    pub(super) fn get(&self, name: &str) -> &str {
        self.0.get(name).map_or("", String::as_str)
    }

    /// The value for a service with a TCP port, which `master.cf` may override.
    pub(super) fn of_service(&self, service: &str, name: &str) -> &str {
        self.0.get(&format!("{service}/inet/{name}")).map_or(self.get(name), String::as_str)
    }

    /// Names and values, also those for single services.
    pub(super) fn settings(&self) -> impl Iterator<Item = (&str, &str)> {
        let all = self.0.iter().map(|(key, value)| (key.rsplit('/').next().unwrap_or_default(), value.as_str()));
        all.filter(|(name, _)| *name != "command")
    }

    /// The enabled services with a TCP port, such as `smtp` or `127.0.0.1:10025`.
    pub(super) fn inet_services(&self) -> Vec<&str> {
        let is_enabled = |service: &&str| {
            let names = ["inet".to_owned(), format!("{service}/inet"), format!("{service}.inet")];
            let is_its = |word: &&str| names.iter().any(|name| name == word.trim_start_matches('!'));
            words(self.get("master_service_disable")).find(is_its).is_none_or(|word| word.starts_with('!'))
        };
        self.0.keys().filter_map(|key| key.strip_suffix("/inet/command")).filter(is_enabled).collect()
    }

    /// True if the service begins with an SMTP greeting, and waits neither for TLS nor for a proxy's header.
    pub(super) fn greets(&self, service: &str) -> bool {
        let get = |name: &str| self.of_service(service, name);
        let program = words(get("command")).next().unwrap_or_default();
        matches!(program, "smtpd" | "postscreen")
            && get(&format!("{program}_upstream_proxy_protocol")).is_empty()
            && !get("smtpd_tls_wrappermode").eq_ignore_ascii_case("yes")
    }

    /// The names that must be built-in restrictions, each after the setting that has it.
    pub(super) fn restrictions(&self) -> Vec<(&str, &str)> {
        let classes = self.settings().filter(|(name, _)| *name == "smtpd_restriction_classes");
        let classes: Vec<&str> = classes.flat_map(|(_, value)| words(value)).collect();
        let mut found = Vec::new();
        for (setting, value) in self.settings() {
            let is_list = setting.starts_with("smtpd_") && setting.ends_with("_restrictions");
            if !is_list && !classes.contains(&setting) {
                continue;
            }
            // Braces have the arguments of a restriction.
            let mut depth = 0_usize;
            for word in words(value) {
                let is_name = word.contains('_') && word.chars().all(|letter| letter.is_alphabetic() || letter == '_');
                if depth == 0 && is_name && !classes.contains(&word) {
                    found.push((setting, word));
                }
                depth = (depth + word.matches('{').count()).saturating_sub(word.matches('}').count());
            }
        }
        found
    }
}

pub(super) fn words(list: &str) -> impl Iterator<Item = &str> {
    list.split([' ', '\t', ',']).filter(|word| !word.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn classes_and_arguments_are_no_restrictions() {
        let config = Config::parse(
            "smtpd_restriction_classes = our_class\nour_class = reject_rbl_client a_b.example\n\
             smtp/inet/smtpd_helo_restrictions = our_class, check_x inline:{ a_b = OK }, permit_y",
        );
        let names: Vec<&str> = config.restrictions().into_iter().map(|(_, name)| name).collect();
        assert_eq!(names, ["reject_rbl_client", "check_x", "permit_y"]);
    }

    #[test]
    fn only_plain_enabled_services_greet() {
        let config = Config::parse(
            "master_service_disable = 26/inet\n25/inet/command = smtpd -v\n26/inet/command = smtpd\n\
             465/inet/command = smtpd\n465/inet/smtpd_tls_wrappermode = yes\n628/inet/command = qmqpd",
        );
        let greeting: Vec<&str> = config.inet_services().into_iter().filter(|name| config.greets(name)).collect();
        assert_eq!(greeting, ["25"]);
    }
}
