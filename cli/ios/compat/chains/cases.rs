//! The certificate chains to test, and the trusted certificates that they need. All cases share one file of trusted
//! certificates, in which each case has its own authority.

use super::der::*;

pub struct Case {
    pub name: String,
    /// The leaf comes first.
    pub chain: Vec<Certificate>,
}

#[derive(Default)]
pub struct Cases {
    pub cases: Vec<Case>,
    pub trusted: Vec<Certificate>,
    pub revocation_list: Vec<u8>,
}

impl Cases {
    pub fn all() -> Self {
        let mut all = Self::default();
        all.add_shapes();
        all.add_issuers();
        all.add_paths();
        all.add_leaves();
        all.add_common_names();
        all.add_trusted_leaves();
        all.add_algorithms();
        all.add_revoked();
        all.add_uris();
        all.add_extension_values();
        all.add_malformed_constraints();
        all.add_constrained_names();
        all
    }

    pub fn trust(&mut self, template: Template) -> Certificate {
        let certificate = template.self_signed();
        self.trusted.push(certificate.clone());
        certificate
    }

    fn add(&mut self, name: &str, chain: &[&Certificate]) {
        self.cases.push(Case { name: name.to_owned(), chain: chain.iter().copied().cloned().collect() });
    }

    /// Adds a case in which each certificate of `path` signs the next. The first is trusted, and the others are sent.
    fn add_path<const LENGTH: usize>(&mut self, name: &str, path: [Template; LENGTH]) {
        let mut issuer = self.trust(path[0].clone());
        let mut chain = Vec::new();
        for template in path.into_iter().skip(1) {
            issuer = template.signed_by(&issuer);
            chain.insert(0, issuer.clone());
        }
        self.cases.push(Case { name: name.to_owned(), chain });
    }

    fn add_shapes(&mut self) {
        self.add_path("ordinary: signed by the root", [authority(), leaf()]);
        let six_intermediates: [_; 8] = std::array::from_fn(|index| if index == 7 { leaf() } else { authority() });
        self.add_path("ordinary: six intermediates", six_intermediates);
        let seven_intermediates: [_; 9] = std::array::from_fn(|index| if index == 8 { leaf() } else { authority() });
        self.add_path("seven intermediates", seven_intermediates);

        let root = self.trust(authority());
        let upper = authority().signed_by(&root);
        let lower = authority().signed_by(&upper);
        let holder = leaf().signed_by(&lower);
        self.add("ordinary: unordered, with the root and duplicates", &[&holder, &root, &upper, &lower, &upper]);
        self.add("an intermediate is missing", &[&holder, &lower]);
        let siblings: Vec<_> = (0..30).map(|_| authority().signed_by(&root)).collect();
        let chain: Vec<_> = [&holder].into_iter().chain(&siblings).chain([&lower, &upper]).collect();
        self.add("ordinary: 30 unneeded intermediates", &chain);
        let garbage = Certificate { der: sequence(&[]), ..root.clone() };
        self.add("an unneeded certificate is garbage", &[&holder, &lower, &upper, &garbage]);

        let new_root = authority().self_signed();
        let cross_signed = new_root.template.clone().signed_by(&root);
        let expired = new_root.template.clone().expired().signed_by(&root);
        let holder = leaf().signed_by(&new_root);
        self.add("ordinary: cross-signed root", &[&holder, &new_root, &cross_signed]);
        self.add("ordinary: cross-signed twice, once expired", &[&holder, &expired, &cross_signed]);
        self.add("untrusted root", &[&holder, &new_root]);

        let template = authority();
        self.trust(template.clone().expired());
        let renewed = self.trust(template);
        self.add("ordinary: root is trusted twice, once expired", &[&leaf().signed_by(&renewed)]);
        let same_name_authorities: Vec<_> = (0..20).map(|_| self.trust(authority().named("namesake"))).collect();
        self.add("ordinary: 20 roots have one name", &[&leaf().signed_by(&same_name_authorities[19])]);
        let impostor = authority().named("namesake").self_signed();
        self.add("untrusted root with a trusted name", &[&leaf().signed_by(&impostor), &impostor]);
        let same_name_intermediates: Vec<_> =
            (0..40).map(|_| authority().named("namesake").signed_by(&impostor)).collect();
        let holder = leaf().signed_by(&impostor);
        self.add(
            "40 untrusted intermediates with one name",
            &Vec::from_iter([&holder].into_iter().chain(&same_name_intermediates)),
        );
    }

    /// Tests each kind of issuer both as a trusted root and as an intermediate certificate.
    fn add_issuers(&mut self) {
        let digital_signature = encode(BIT_STRING, [7, 0x80]);
        let other_name = encode(OTHER_NAME, [encode(OBJECT_ID, UNKNOWN_ID), encode(0xa0, encode(NULL, []))].concat());
        let issuers: [(&str, &dyn Fn() -> Template); 16] = [
            ("has CA:false", &|| blank_template().critical_extension(BASIC_CONSTRAINTS, sequence(&[]))),
            ("has no basicConstraints", &blank_template),
            ("has version 1", &|| blank_template().version(1)),
            ("has expired", &|| authority().expired()),
            ("is not valid yet", &|| authority().not_yet_valid()),
            ("lacks keyCertSign", &|| authority().critical_extension(KEY_USAGE, digital_signature.clone())),
            ("allows only serverAuth", &|| authority().extended_key_usages(&[SERVER_AUTH])),
            ("allows only clientAuth", &|| authority().extended_key_usages(&[CLIENT_AUTH])),
            ("allows any usage", &|| authority().extended_key_usages(&[ANY_USAGE])),
            ("has an unknown critical extension", &|| authority().critical_extension(UNKNOWN_ID, encode(NULL, []))),
            ("has an unknown extension", &|| authority().extension(UNKNOWN_ID, encode(NULL, []))),
            ("permits the leaf's name", &|| {
                name_constrained_authority(PERMITTED_SUBTREES, encode(DNS_NAME, "example"))
            }),
            ("permits only another name", &|| {
                name_constrained_authority(PERMITTED_SUBTREES, encode(DNS_NAME, "other"))
            }),
            ("excludes the leaf's address", &|| {
                name_constrained_authority(EXCLUDED_SUBTREES, encode(IP_ADDRESS, [127, 0, 0, 0, 255, 0, 0, 0]))
            }),
            ("constrains an unknown kind of name", &|| {
                name_constrained_authority(EXCLUDED_SUBTREES, other_name.clone())
            }),
            ("requires a policy", &|| authority().extension(POLICY_CONSTRAINTS, sequence(&[encode(0x80, [0])]))),
        ];
        for (name, issuer) in issuers {
            self.add_path(&format!("root {name}"), [issuer(), leaf()]);
            self.add_path(&format!("intermediate {name}"), [authority(), issuer(), leaf()]);
        }
        self.add_path("intermediate has version 2", [authority(), blank_template().version(2), leaf()]);
    }

    fn add_paths(&mut self) {
        self.add_path("root with path length 0, no intermediate", [authority().path_length(0), leaf()]);
        self.add_path("root with path length 0, one intermediate", [authority().path_length(0), authority(), leaf()]);
        let path = [authority(), authority().path_length(0), authority(), leaf()];
        self.add_path("intermediate with path length 0, and another", path);
        let path = [authority().named("rollover").path_length(0), authority().named("rollover"), leaf()];
        self.add_path("root with path length 0, and its new key", path);

        let untrusted_root = authority().self_signed();
        let intermediate = authority().signed_by(&untrusted_root);
        let version_1 = blank_template().version(1).signed_by(&untrusted_root);
        self.trusted.extend([intermediate.clone(), version_1.clone()]);
        self.add("ordinary: only the intermediate is trusted", &[&leaf().signed_by(&intermediate)]);
        self.add("signed by a trusted version 1 leaf", &[&leaf().signed_by(&version_1)]);
    }

    fn add_leaves(&mut self) {
        let many_names: Vec<_> = (0..1000).map(|number| encode(DNS_NAME, format!("host-{number}.example"))).collect();
        let other_host = sequence(&[encode(DNS_NAME, "other.example"), encode(IP_ADDRESS, [127, 0, 0, 1])]);
        let key_id = encode(OCTET_STRING, [1]);
        for (name, template) in [
            ("has expired", leaf().expired()),
            ("is not valid yet", leaf().not_yet_valid()),
            ("allows only serverAuth", leaf().extended_key_usages(&[SERVER_AUTH])),
            ("allows only clientAuth", leaf().extended_key_usages(&[CLIENT_AUTH])),
            ("allows only an unknown usage", leaf().extended_key_usages(&[UNKNOWN_ID])),
            ("allows any usage", leaf().extended_key_usages(&[ANY_USAGE])),
            ("has CA:true", leaf().path_length(0)),
            ("has version 1, and so no host", leaf().version(1)),
            ("has version 2, and so no host", leaf().version(2)),
            ("is not for the allowed host", leaf().extension(ALTERNATIVE_NAMES, other_host)),
            ("has 1000 names", leaf().alternative_names(&many_names)),
            ("has a name beyond ASCII", leaf().alternative_names(&[encode(DNS_NAME, "é.example")])),
            ("has an IP address of 5 bytes", leaf().alternative_names(&[encode(IP_ADDRESS, [1; 5])])),
            ("has an unknown critical extension", leaf().critical_extension(UNKNOWN_ID, encode(NULL, []))),
            ("has an unknown extension of 30 KB", leaf().extension(UNKNOWN_ID, encode(OCTET_STRING, [0; 30_000]))),
            (
                "has an extension twice",
                leaf().append_extension(UNKNOWN_ID, Vec::new()).append_extension(UNKNOWN_ID, Vec::new()),
            ),
            ("has a malformed keyUsage", leaf().extension(KEY_USAGE, encode(NULL, []))),
            ("has a critical key identifier", leaf().critical_extension(SUBJECT_KEY_ID, key_id)),
            ("has a negative serial number", leaf().serial(&[0x80, 1])),
            ("has a padded serial number", leaf().serial(&[0, 1])),
        ] {
            self.add_path(&format!("leaf {name}"), [authority(), template]);
        }
    }

    /// Only the peer port restricts common names.
    fn add_common_names(&mut self) {
        let allowed = encode(UTF8_STRING, ALLOWED_NAME);
        let other = encode(UTF8_STRING, "other");
        let allowed_in_utf16: Vec<u8> = ALLOWED_NAME.encode_utf16().flat_map(u16::to_be_bytes).collect();
        for (name, common_names) in [
            ("is missing", vec![]),
            ("is empty", vec![encode(UTF8_STRING, "")]),
            ("is the allowed one, then another", vec![allowed.clone(), other.clone()]),
            ("is another, then the allowed one", vec![other, allowed]),
            ("is the allowed one, a NUL and more", vec![encode(UTF8_STRING, format!("{ALLOWED_NAME}\0x"))]),
            ("is the allowed one in capitals", vec![encode(UTF8_STRING, ALLOWED_NAME.to_uppercase())]),
            ("is the allowed one in UTF-16", vec![encode(BMP_STRING, allowed_in_utf16)]),
            ("is UTF-16 with the allowed one's bytes", vec![encode(BMP_STRING, ALLOWED_NAME)]),
            ("is not a string", vec![encode(OCTET_STRING, ALLOWED_NAME)]),
            ("is invalid UTF-8", vec![encode(UTF8_STRING, [0xff])]),
            ("is an invalid PrintableString", vec![encode(PRINTABLE_STRING, "a_b")]),
        ] {
            self.add_path(&format!("common name {name}"), [authority(), leaf().common_names(&common_names)]);
        }
    }

    fn add_trusted_leaves(&mut self) {
        for (name, template) in [
            ("as itself", leaf()),
            ("has CA:true", leaf().path_length(0)),
            ("has expired", leaf().expired()),
            ("allows only serverAuth", leaf().extended_key_usages(&[SERVER_AUTH])),
            ("has an unknown critical extension", leaf().critical_extension(UNKNOWN_ID, encode(NULL, []))),
            ("has another common name", leaf().named("other")),
        ] {
            let certificate = self.trust(template);
            self.add(&format!("trusted leaf {name}"), &[&certificate]);
        }
        let eve = self.trust(leaf().named("eve"));
        self.add("trusted leaf signs another, and is sent along", &[&leaf().signed_by(&eve), &eve]);
        let promoted = eve.template.clone().path_length(1).self_signed();
        self.add("trusted leaf signs itself as CA, then another", &[&leaf().signed_by(&eve), &promoted]);
        self.add("trusted leaf signs itself a new name", &[&eve.template.clone().named(ALLOWED_NAME).signed_by(&eve)]);
    }

    fn add_algorithms(&mut self) {
        self.add_path("ordinary: root with P-521", [authority().key(Key::p521()), leaf()]);
        self.add_path("ordinary: root with RSA 2048", [authority().key(Key::rsa(2048, 65537)), leaf()]);
        self.add_path("root with RSA 1024", [authority().key(Key::rsa(1024, 65537)), leaf()]);
        self.add_path("root with RSA 512", [authority().key(Key::rsa(512, 65537)), leaf()]);
        self.add_path("root signs with SHA-1", [authority().key(Key::signing_with_sha1()), leaf()]);
        let large_exponent = authority().key(Key::rsa(2048, (1 << 32) + 1));
        self.add_path("intermediate with an RSA exponent of 33 bits", [authority(), large_exponent, leaf()]);
        let root = self.trust(authority());
        let unknown_curve = authority().key(Key::secp256k1()).signed_by(&root);
        self.add("an unneeded certificate has an unknown curve", &[&leaf().signed_by(&root), &unknown_curve]);
    }

    fn add_revoked(&mut self) {
        let root = self.trust(authority());
        let revoked = leaf().signed_by(&root);
        self.add("revoked leaf", &[&revoked]);
        let intermediate = authority().signed_by(&root);
        self.add("revoked intermediate", &[&leaf().signed_by(&intermediate), &intermediate]);
        let trusted_intermediate = authority().signed_by(&root);
        self.trusted.push(trusted_intermediate.clone());
        self.add("revoked intermediate is trusted, and not sent", &[&leaf().signed_by(&trusted_intermediate)]);
        self.add_path("revoked serial number, of another issuer", [authority(), revoked.template.clone()]);
        self.revocation_list = root.revocation_list(&[&revoked, &intermediate, &trusted_intermediate]);
    }

    fn add_uris(&mut self) {
        let holder = |uri: &str| leaf().alternative_names(&[encode(URI, uri)]);
        for uri in [
            "spiffe://cluster.local/ns/default/sa/etcd",
            "https://user:secret@a.example:8443/a%20b?c=d#e",
            "https://[2001:db8::1]:8443/",
            "urn:uuid:f81d4fae-7dec-11d0-a765-00a0c91e6bf6",
            "file:///a",
            "a/b:c",
        ] {
            self.add_path(&format!("ordinary: leaf has the URI `{uri}`"), [authority(), holder(uri)]);
        }
        for uri in [
            "http://[x",
            "http://[x]",
            "spiffe://a..b/x",
            "spiffe://a./x",
            "http://a b/",
            "http://a:b/",
            "http://a^@b/",
            "http://a/%zz",
            "http://a/\0",
            "1http://a/",
            "//a..b",
        ] {
            self.add_path(&format!("leaf has the URI `{}`", uri.escape_debug()), [authority(), holder(uri)]);
        }
    }

    fn add_extension_values(&mut self) {
        let id = |bytes: &[u8]| encode(OBJECT_ID, bytes);
        let uri = encode(URI, "http://a.example/");
        let truncated_uri = uri[..uri.len() - 1].to_vec();
        let policy = |id: Vec<u8>| sequence(&[id]);
        let access = |method: Vec<u8>| sequence(&[sequence(&[method, uri.clone()])]);
        let points = |name: &[u8]| sequence(&[sequence(&[encode(0xa0, encode(0xa0, name))])]);
        let usages = |last: Vec<u8>| sequence(&[id(SERVER_AUTH), id(CLIENT_AUTH), last]);
        // Go permits components of more than 31 bits only in the identifiers of policies.
        let large_id = id(&[0x69, 0x88, 0x80, 0x80, 0x80, 0]);
        let qualifiers = sequence(&[sequence(&[id(UNKNOWN_ID), encode(UTF8_STRING, "notice")])]);
        let complete = |template: Template| {
            template
                .extension(POLICIES, sequence(&[policy(large_id.clone()), sequence(&[id(OCSP), qualifiers.clone()])]))
                .extension(AUTHORITY_INFO_ACCESS, access(id(OCSP)))
                .extension(DISTRIBUTION_POINTS, points(&uri))
                .extension(EXTENDED_KEY_USAGE, usages(id(UNKNOWN_ID)))
                .extension(INHIBIT_ANY_POLICY, encode(INTEGER, [1]))
        };
        let path = [complete(authority()), complete(authority()), complete(leaf())];
        self.add_path("ordinary: policies, access methods and distribution points", path);
        for (name, extension, value) in [
            ("a policy twice", POLICIES, sequence(&[policy(id(UNKNOWN_ID)), policy(id(UNKNOWN_ID))])),
            ("a policy with a truncated identifier", POLICIES, sequence(&[policy(id(&[0x2a, 0x83]))])),
            ("a policy that is a number", POLICIES, sequence(&[policy(encode(INTEGER, UNKNOWN_ID))])),
            ("an access method that is a number", AUTHORITY_INFO_ACCESS, access(encode(INTEGER, OCSP))),
            ("a usage that is a number", EXTENDED_KEY_USAGE, usages(encode(INTEGER, UNKNOWN_ID))),
            ("a usage with a component of 32 bits", EXTENDED_KEY_USAGE, usages(large_id.clone())),
            ("a truncated distribution point", DISTRIBUTION_POINTS, points(&truncated_uri)),
            ("a truncated authority key identifier", AUTHORITY_KEY_ID, encode(SEQUENCE, [0x80, 2, 1])),
            ("inhibitAnyPolicy with a wrong tag", INHIBIT_ANY_POLICY, encode(0x82, [1])),
            ("a key identifier with a padded length", SUBJECT_KEY_ID, vec![OCTET_STRING, 0x81, 1, 1]),
        ] {
            self.add_path(&format!("leaf has {name}"), [authority(), leaf().extension(extension, value.clone())]);
            let path = [authority(), authority().extension(extension, value), leaf()];
            self.add_path(&format!("intermediate has {name}"), path);
        }
    }

    fn add_malformed_constraints(&mut self) {
        for (name, constraint) in [
            ("addresses with a gap in the mask", encode(IP_ADDRESS, [10, 0, 0, 0, 255, 0, 255, 0])),
            ("a domain with an empty label", encode(DNS_NAME, "a..example")),
            ("a malformed mail address", encode(MAIL_ADDRESS, "a b@a.example")),
            ("URIs with an IP address", encode(URI, "10.0.0.1")),
        ] {
            let value = sequence(&[encode(EXCLUDED_SUBTREES, sequence(&[constraint]))]);
            let holder = leaf().extension(NAME_CONSTRAINTS, value.clone());
            self.add_path(&format!("leaf excludes {name}"), [authority(), holder]);
            let issuer = authority().extension(NAME_CONSTRAINTS, value);
            self.add_path(&format!("intermediate excludes {name}"), [authority(), issuer, leaf()]);
        }
        let issuer = || name_constrained_authority(EXCLUDED_SUBTREES, encode(IP_ADDRESS, [10, 0, 0, 0, 255, 0, 0, 0]));
        for (tag, name) in [(URI, "urn:a:b"), (URI, "http://10.0.0.1/"), (MAIL_ADDRESS, "a"), (DNS_NAME, "a..b")] {
            let holder = leaf().alternative_names(&[encode(tag, name)]);
            self.add_path(&format!("root constrains only addresses, leaf has `{name}`"), [issuer(), holder]);
        }
    }

    fn add_constrained_names(&mut self) {
        for (is_allowed, list, tag, constraint, name) in [
            (true, PERMITTED_SUBTREES, URI, "a.example", "spiffe://a.example/x"),
            (true, PERMITTED_SUBTREES, URI, ".a.example", "https://b.A.example:1/x"),
            (true, EXCLUDED_SUBTREES, URI, "a.example", "spiffe://b.example/a.example"),
            (false, PERMITTED_SUBTREES, URI, ".a.example", "spiffe://a.example/x"),
            (false, PERMITTED_SUBTREES, URI, "a.example", "spiffe://ba.example/x"),
            (false, PERMITTED_SUBTREES, URI, "a.example", "spiffe://a.example@b.example/x"),
            (false, PERMITTED_SUBTREES, URI, "a.example", "spiffe://b.example#@a.example"),
            (false, EXCLUDED_SUBTREES, URI, "a.example", "spiffe://b.A.example:1/x"),
            (false, EXCLUDED_SUBTREES, URI, "b.a.example", "spiffe://*.a.example/x"),
            (false, EXCLUDED_SUBTREES, URI, "", "spiffe://a.example/x"),
            (true, PERMITTED_SUBTREES, MAIL_ADDRESS, "a.example", "x@a.example"),
            (true, PERMITTED_SUBTREES, MAIL_ADDRESS, "x@a.example", "x@A.example"),
            (true, EXCLUDED_SUBTREES, MAIL_ADDRESS, "x@a.example", "y@a.example"),
            (false, PERMITTED_SUBTREES, MAIL_ADDRESS, "a.example", "a.example@b.example"),
            (false, PERMITTED_SUBTREES, MAIL_ADDRESS, "x@a.example", "X@a.example"),
            (false, EXCLUDED_SUBTREES, MAIL_ADDRESS, "x@a.example", "\"x\"@a.example"),
            (false, EXCLUDED_SUBTREES, MAIL_ADDRESS, "a.example", "x@b.a.example"),
        ] {
            let prefix = if is_allowed { "ordinary: " } else { "" };
            let verb = if list == PERMITTED_SUBTREES { "permits" } else { "excludes" };
            let description = format!("{verb} {constraint:?}, leaf has `{name}`");
            let issuer = || name_constrained_authority(list, encode(tag, constraint));
            let holder = || leaf().alternative_names(&[encode(tag, name)]);
            self.add_path(&format!("{prefix}root {description}"), [issuer(), holder()]);
            self.add_path(&format!("{prefix}intermediate {description}"), [authority(), issuer(), holder()]);
        }

        let issuer = |domain: &str| name_constrained_authority(PERMITTED_SUBTREES, encode(URI, domain));
        let inside = encode(URI, "spiffe://a.example/x");
        let outside = encode(URI, "spiffe://b.example/x");
        let holder = || leaf().alternative_names(std::slice::from_ref(&inside));
        self.add_path("ordinary: two issuers permit a URI", [issuer("example"), issuer("a.example"), holder()]);
        self.add_path("only the lower issuer permits a URI", [issuer("b.example"), issuer("a.example"), holder()]);
        let path = [issuer("a.example"), leaf().alternative_names(&[inside.clone(), outside.clone()])];
        self.add_path("root permits only one of two URIs", path);
        let path = [issuer("a.example"), leaf().alternative_names(&[encode(OTHER_NAME, [0xff]), outside.clone()])];
        self.add_path("root does not permit the URI after a malformed name", path);
        let path = [issuer("a.example"), authority().alternative_names(&[outside]), holder()];
        self.add_path("root does not permit the URI of the intermediate", path);
        let subtrees = [sequence(&[encode(URI, "a.example")]), sequence(&[encode(DNS_NAME, "other")])];
        let value = sequence(&[encode(PERMITTED_SUBTREES, subtrees.concat())]);
        let path = [authority(), authority().critical_extension(NAME_CONSTRAINTS, value), holder()];
        self.add_path("intermediate permits the URI, but not the DNS name", path);
    }
}

/// The tags of the two lists in the extension `nameConstraints`.
const PERMITTED_SUBTREES: u8 = 0xa0;
const EXCLUDED_SUBTREES: u8 = 0xa1;

fn name_constrained_authority(list: u8, name: Vec<u8>) -> Template {
    authority().critical_extension(NAME_CONSTRAINTS, sequence(&[encode(list, sequence(&[name]))]))
}
