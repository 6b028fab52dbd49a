#![allow(clippy::unwrap_used)]

use super::*;
use config_documents::MemoryFiles;

const CLUSTER: &str = r#"
[node.n1]
address = "10.0.0.11"
groups = ["relays"]
labels = ["rack-a"]
[node.n2]
address = "n2.example.com"
[node.n3]
subcluster = "east"
"#;

fn tree(more: &[(&str, &str)]) -> MemoryFiles {
    let mut files = vec![
        ("global/cluster.toml", CLUSTER),
        ("default/vars.toml", "port = 25\nname = \"mail\"\n[tls]\nciphers = [\"a\", \"b\"]"),
        ("relays/vars.toml", "port = 2525"),
        ("default/duravip.toml", "[vip.\"10.1.1.2\"]\nname = \"b\"\n[vip.\"10.1.1.1\"]\npreference = \"n1\""),
    ];
    files.extend_from_slice(more);
    MemoryFiles::from_texts(files)
}

fn render(text: &str, node: &str) -> Result<String, String> {
    let files = tree(&[("default/app/x.conf.j2", text)]);
    let mut renderer = Renderer::new(&files, node, None).unwrap();
    renderer.render("default/app/x.conf.j2").map_err(|error| error.to_string())
}

#[test]
fn templates_render_a_nodes_documents() {
    for (template, expected) in [
        ("plain\r\ntext without end", "plain\r\ntext without end"),
        ("{{ node.name }} {{ node.address }} {{ node.labels | join(',') }}\n", "n1 10.0.0.11 rack-a\n"),
        ("{{ vars.port }} {{ vars.name }}", "2525 mail"),
        ("{% for n in nodes %}\n{{ n.name }}={{ n.subcluster }}\n{% endfor %}\n", "n1=default\nn2=default\nn3=east\n"),
        ("{% for v in vips %}{{ v.address }}/{{ v.name | default('-') }} {% endfor %}", "10.1.1.2/b 10.1.1.1/- "),
        ("{{ document('vars.toml').tls.ciphers | to_json }}", r#"["a","b"]"#),
        ("{{ document('cluster.toml').node.n2.address }}", "n2.example.com"),
        ("{{ '<&>' }} {{ \"it's\" | quote }} {{ 7 | quote }}", r"<&> 'it'\''s' 7"),
        ("{% set port = vars.port %}{% if port > 1000 %}high{% endif %}", "high"),
        ("{{ vars.missing | default('none') }}", "none"),
        ("{{ vars.tls | to_toml }}", "ciphers = [\"a\", \"b\"]\n"),
        (
            "{{ {'no': ['0755', 1, true, {'x': []}], 'k': {}} | to_yaml }}",
            "\"no\":\n  - \"0755\"\n  - 1\n  - true\n  - \"x\": []\n\"k\": {}\n",
        ),
    ] {
        assert_eq!(render(template, "n1").as_deref(), Ok(expected), "{template}");
    }
    assert_eq!(render("{{ vars.port }}", "n2").unwrap(), "25");
    assert_eq!(render("{{ node.name }} {{ node.subcluster }}", "new").unwrap(), "new default");
}

#[test]
fn network_addresses_can_be_computed() {
    for (expression, expected) in [
        ("'10.1.2.3/24' | ipaddr('network')", "10.1.2.0"),
        ("'10.1.2.3/24' | ipaddr('netmask')", "255.255.255.0"),
        ("'10.1.2.3/24' | ipaddr('broadcast')", "10.1.2.255"),
        ("'10.1.2.3/24' | ipaddr('net')", "10.1.2.0/24"),
        ("'10.1.2.3/24' | ipaddr('prefix')", "24"),
        ("'10.1.2.3/24' | ipaddr('address')", "10.1.2.3"),
        ("'10.1.2.0/24' | ipaddr(7)", "10.1.2.7/24"),
        ("'10.1.2.0/24' | ipaddr('-2')", "10.1.2.254/24"),
        ("'2001:db8::/64' | ipaddr(1)", "2001:db8::1/64"),
        ("'10.1.2.3' | ipaddr('10.0.0.0/8')", "10.1.2.3"),
        ("'11.1.2.3' | ipaddr('10.0.0.0/8')", "False"),
        ("'192.168.000.010/24' | ipaddr('address')", "192.168.0.10"),
        ("'10.1.2.3' | ipaddr('010.001.0.00/16')", "10.1.2.3"),
        ("'10.0.0.250' | ipmath(10)", "10.0.1.4"),
        ("'10.0.0.0/16' | ipsubnet(24, 3)", "10.0.3.0/24"),
        ("'2001:db8::/32' | ipsubnet(48, 65535)", "2001:db8:ffff::/48"),
        ("'0.0.0.0/0' | ipsubnet(0)", "0.0.0.0/0"),
        ("'::1' | ipv4", "False"),
    ] {
        assert_eq!(render(&format!("{{{{ {expression} }}}}"), "n1").as_deref(), Ok(expected), "{expression}");
    }
    for (expression, expected) in [
        ("'10.0.0.300' | ipaddr", "\"10.0.0.300\" is not an address or network"),
        ("'10.0.0.0/30' | ipaddr(4)", "10.0.0.0/30 has no address 4"),
        ("'10.0.0.0/24' | ipsubnet(26, 4)", "10.0.0.0/24 has no subnet 4 of /26"),
        ("'10.0.0.0/24' | ipsubnet(33)", "10.0.0.0/24 has no subnet 0 of /33"),
        ("'255.255.255.255' | ipmath(1)", "there is no address 255.255.255.255 + 1"),
    ] {
        let error = render(&format!("{{{{ {expression} }}}}"), "n1").unwrap_err();
        assert!(error.contains(expected), "{expression}: {error}");
    }
}

#[test]
fn mistakes_have_a_line_and_a_reason() {
    for (template, expected) in [
        ("a\nb {{ vars.prot }}\n", "default/app/x.conf.j2:2:6: vars.prot is undefined; hint: "),
        ("{{ node.address }}\n{{ node.adress }}", ":2:4: node.adress is undefined"),
        ("{{ vars.smtp.port }}", ":1:4: vars.smtp.port is undefined"),
        ("x\n{% if %}", ":2:"),
        ("{{ 'x' | nosuch }}", "nosuch"),
        ("{{ document('nosuch.toml') }}", "no layer of this node has nosuch.toml"),
        ("{{ document('/etc/passwd') }}", "documents are TOML files"),
        ("{{ document('../../etc/x.toml') }}", "named as in the layers"),
        ("{{ secret('key') }}", "there is no secret key"),
        ("{% include 'nosuch.j2' %}", "nosuch.j2"),
        ("{% for i in range(100000) %}{% for j in range(100000) %}{% endfor %}{% endfor %}", "takes too long"),
        ("{{ 'x' * 99999999 * 10 }}", ""),
        ("{% macro m() %}{{ m() }}{% endmacro %}{{ m() }}", ""),
    ] {
        let error = render(template, "n1").expect_err(template);
        assert!(error.contains(expected), "{template}: {error}");
    }
}

#[test]
fn includes_follow_the_layers() {
    let files = tree(&[
        (
            "default/app/x.conf.j2",
            "{% include 'parts/a.j2' %}|{% include '/common.j2' %}|{% include '../../../up.j2' %}",
        ),
        ("default/app/parts/a.j2", "{{ vars.port }} {% from 'm.j2' import m %}{{ m(1) }}"),
        ("default/app/parts/m.j2", "{% macro m(n) %}<{{ n }}>{% endmacro %}"),
        ("default/common.j2", "all"),
        ("relays/common.j2", "relays"),
        ("global/up.j2", "{{ vars.undefined }}"),
    ]);
    let mut renderer = Renderer::new(&files, "n1", None).unwrap();
    let error = renderer.render("default/app/x.conf.j2").unwrap_err().to_string();
    assert!(error.starts_with("global/up.j2:1:4: vars.undefined is undefined"), "{error}");
    let files = MemoryFiles(files.0.into_iter().chain([("n1/up.j2".to_owned(), b"own".to_vec())]).collect());
    let mut renderer = Renderer::new(&files, "n1", None).unwrap();
    assert_eq!(renderer.render("default/app/x.conf.j2").unwrap(), "2525 <1>|relays|own");
}

#[test]
fn some_files_cannot_be_templates() {
    let files = MemoryFiles(
        [("default/duravip.toml.j2", &b"x"[..]), ("default/latin.conf.j2", b"a\n\xe9"), ("x.j2", b"")]
            .map(|(path, data)| (path.to_owned(), data.to_vec()))
            .into(),
    );
    let mut renderer = Renderer::new(&files, "n1", None).unwrap();
    for (path, expected) in [
        ("default/duravip.toml.j2", "duravip.toml is read as it is"),
        ("default/latin.conf.j2", "line 2 is not"),
        ("x.j2", "belongs into a directory"),
        ("default/none.j2", "there is no such file"),
    ] {
        let error = renderer.render(path).unwrap_err().to_string();
        assert!(error.starts_with(path) && error.contains(expected), "{error}");
    }
    assert_eq!(rendered_name("a/nginx.conf.j2"), Some("a/nginx.conf"));
    assert_eq!((rendered_name("a/.j2"), rendered_name("a/x.conf")), (None, None));
}
