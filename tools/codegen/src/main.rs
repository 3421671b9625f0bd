//! Checks that the generated message types and the OpenAPI file match the definitions in `proto`. The generated files
//! are checked in, so that builds need no protobuf compiler.

mod openapi;

use std::{fs, path::Path};

const ETCD_FILES: [&str; 4] = [
    "etcd/api/etcdserverpb/rpc.proto",
    "etcd/api/mvccpb/kv.proto",
    "etcd/server/etcdserver/api/v3election/v3electionpb/v3election.proto",
    "etcd/server/etcdserver/api/v3lock/v3lockpb/v3lock.proto",
];
/// The packages for which code is generated. The other packages contain only annotations.
const PACKAGES: [&str; 6] = ["authpb", "etcdserverpb", "iospb", "mvccpb", "v3electionpb", "v3lockpb"];

fn header(package: &str) -> String {
    format!("//! Generated from the definitions of `{package}` in `core/gateway/proto`.\n\n")
}

fn proto_files(root: &Path) -> Vec<String> {
    let ios_files = fs::read_dir(root.join("proto/ios")).expect("the directory exists");
    let mut ios_files: Vec<String> =
        ios_files.map(|file| format!("ios/{}", file.unwrap().file_name().display())).collect();
    ios_files.sort();
    ETCD_FILES.into_iter().map(str::to_owned).chain(ios_files).collect()
}

fn main() {
    let gateway = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../core/gateway");
    check_messages(&gateway);
    check_openapi(&gateway);
}

fn check_messages(root: &Path) {
    let mut compiler = protox::Compiler::new([root.join("proto")]).expect("the directory exists");
    compiler.include_imports(true).open_files(proto_files(root)).expect("the definitions are valid");
    let definitions = compiler.file_descriptor_set();
    let mut config = prost_build::Config::new();
    config.bytes(["."]).disable_comments(["."]).btree_map(["."]);
    let files = definitions.file.into_iter();
    let requests = files.map(|file| (prost_build::Module::from_protobuf_package_name(file.package()), file)).collect();
    let generated = config.generate(requests).expect("code can be generated");
    for package in PACKAGES {
        let code = &generated[&prost_build::Module::from_protobuf_package_name(package)];
        let code = header(package) + code;
        assert_up_to_date(&root.join(format!("src/messages/{package}.rs")), code.as_bytes());
    }
    assert_up_to_date(&root.join("src/messages/definitions.bin"), &compiler.encode_file_descriptor_set());
}

fn check_openapi(root: &Path) {
    let mut compiler = protox::Compiler::new([root.join("proto")]).expect("the directory exists");
    compiler.include_source_info(true).open_files(proto_files(root)).expect("the definitions are valid");
    let path = root.join("../../docs/reference/openapi.json");
    let mut document = serde_json::from_slice(&fs::read(&path).expect("the file exists")).expect("the file is JSON");
    openapi::update(&mut document, &compiler.descriptor_pool());
    assert_up_to_date(&path, format!("{document:#}\n").as_bytes());
}

fn assert_up_to_date(path: &Path, expected: &[u8]) {
    if std::env::var_os("UPDATE_EXPECT").is_some() {
        fs::write(path, expected).expect("the generated file can be written");
    }
    let committed = fs::read(path).unwrap_or_default();
    assert!(
        committed == expected,
        "{} differs from its definitions; run: UPDATE_EXPECT=1 cargo run -p codegen --features compiler",
        path.display()
    );
}
