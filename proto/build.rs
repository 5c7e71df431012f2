//! Compiles the protos without protoc: messages always; clients, servers, the list of methods and the descriptor set
//! for the feature `services`.

use std::path::PathBuf;

const PUBLIC: [&str; 24] = [
    "common",
    "access",
    "oidc",
    "cluster",
    "nodes",
    "containers",
    "groups",
    "templates",
    "storages",
    "networks",
    "folders",
    "services",
    "disks",
    "events",
    "dashboard",
    "operations",
    "manifests",
    "validation",
    "plans",
    "shutdown",
    "upkeep",
    "backup_targets",
    "backups",
    "notifications",
];
const WIRE: [&str; 17] = [
    "model",
    "oidc",
    "services",
    "disks",
    "backups",
    "volumes",
    "san",
    "notifications",
    "shutdown",
    "site",
    "rebalancing_and_updates",
    "repairs",
    "log",
    "snapshot",
    "agent",
    "peer",
    "transfer",
];
const ERRORS: [&str; 2] = ["google/rpc/status.proto", "google/rpc/error_details.proto"];
/// The server ignores the `request_id` of these requests, so it does not make a repetition harmless.
const ID_UNUSED: [&str; 1] = ["RebootRequest"];
const TONICS_UNARY: &str = "let res = grpc.unary(method, req).await;";

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo::rerun-if-changed=quorate");
    println!("cargo::rerun-if-changed=google");
    println!("cargo::rerun-if-changed=build.rs");
    let services = std::env::var_os("CARGO_FEATURE_SERVICES").is_some();

    let mut public = compiler()?;
    public.open_files(PUBLIC.map(|name| format!("quorate/v1/{name}.proto")))?;
    // No file imports the details of errors, but clients that use reflection need them to decode one.
    public.open_files(ERRORS)?;
    every_method_names_a_role(&public)?;
    let out = PathBuf::from(std::env::var("OUT_DIR")?);
    std::fs::write(out.join("descriptors.bin"), public.encode_file_descriptor_set())?;
    std::fs::write(out.join("methods.rs"), methods(&public))?;

    let mut all = compiler()?;
    all.open_files(ERRORS)?;
    all.open_files(PUBLIC.map(|name| format!("quorate/v1/{name}.proto")))?;
    all.open_files(WIRE.map(|name| format!("quorate/wire/v1/{name}.proto")))?;
    tonic_prost_build::configure()
        .build_client(services)
        .build_server(services)
        .btree_map(".")
        .bytes(".quorate.wire.v1")
        .codec_path("crate::codec::ThriftyCodec")
        .compile_fds(all.file_descriptor_set())?;
    if services {
        for file in ["quorate.v1.rs", "quorate.wire.v1.rs"].map(|name| out.join(name)) {
            std::fs::write(&file, with_shared_unary(&std::fs::read_to_string(&file)?)?)?;
        }
    }
    Ok(())
}

/// Returns the generated part of `src/methods.rs`.
fn methods(api: &protox::Compiler) -> String {
    let (mut paths, mut requests) = (String::new(), String::new());
    for service in api.descriptor_pool().services() {
        paths += &format!("pub mod {} {{\n", snake_case(service.name().trim_end_matches("Service")));
        for method in service.methods() {
            let path = format!("/{}/{}", service.full_name(), method.name());
            paths += &format!("pub const {}: &str = {path:?};\n", snake_case(method.name()).to_uppercase());
            if method.is_client_streaming() || method.is_server_streaming() {
                continue;
            }
            let (request, reply) = (method.input(), method.output());
            requests += &format!("impl Ask for v1::{} {{\n", request.name());
            requests += &format!("const PATH: &'static str = {path:?};\ntype Reply = v1::{};\n", reply.name());
            if request.get_field_by_name("request_id").is_some() && !ID_UNUSED.contains(&request.name()) {
                requests += "fn request_id(&mut self) -> Option<&mut String> { Some(&mut self.request_id) }\n";
            }
            if request.get_field_by_name("update_mask").is_some()
                && let Some(object) = request.fields().find_map(|field| field.kind().as_message().cloned())
            {
                let mask = format!("self.update_mask = crate::convert::mask::known_fields({:?});", object.full_name());
                requests +=
                    &format!("fn mask_known_fields(&mut self) {{ if self.update_mask.is_empty() {{ {mask} }} }}\n");
            }
            if request.get_field_by_name("consistent").is_some() {
                requests += "fn insist_on_majority(&mut self) { self.consistent = true; }\n";
            }
            requests += "}\n";
        }
        paths += "}\n";
    }
    paths + &requests
}

fn snake_case(name: &str) -> String {
    let letter = |it: char| if it.is_uppercase() { format!("_{it}") } else { it.to_string() };
    name.chars().map(letter).collect::<String>().trim_start_matches('_').to_lowercase()
}

/// Lets the generated servers call `src/unary.rs` for methods without streams.
fn with_shared_unary(code: &str) -> Result<String, &'static str> {
    const CHANGED: &str = "tonic generates servers in a new way; adapt `with_shared_unary` in proto/build.rs";
    const SHARED: &str =
        "let res = crate::unary::serve(method, req, (max_decoding_message_size, max_encoding_message_size)).await;";
    let (methods, rest) = code.rsplit_once(TONICS_UNARY).ok_or(CHANGED)?;
    let mut shared = String::with_capacity(code.len());
    for method in methods.split(TONICS_UNARY) {
        shared += method.rsplit_once("let codec = ").ok_or(CHANGED)?.0;
        shared += SHARED;
    }
    Ok(shared + rest)
}

/// A method without a role would be open to everybody, or to nobody.
fn every_method_names_a_role(api: &protox::Compiler) -> Result<(), String> {
    let pool = api.descriptor_pool();
    let option = |name| pool.get_extension_by_name(name).ok_or(format!("access.proto has lost its option {name}"));
    let (needs, without_login) = (option("quorate.v1.needs")?, option("quorate.v1.without_login")?);
    for service in pool.services() {
        for method in service.methods() {
            if method.options().has_extension(&needs) == method.options().has_extension(&without_login) {
                return Err(format!("{} needs a role: `option (needs) = ACCOUNT_ROLE_…;`", method.full_name()));
            }
        }
    }
    Ok(())
}

fn compiler() -> Result<protox::Compiler, protox::Error> {
    let mut compiler = protox::Compiler::new(["."])?;
    compiler.include_imports(true);
    compiler.include_source_info(true);
    Ok(compiler)
}
