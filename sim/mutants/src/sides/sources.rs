//! Finds the files and functions that get probes.

use std::{fs, path::Path};
use syn::{visit, visit::Visit};

/// Modules that only tests use.
const TEST_MODULES: [&str; 4] = ["tests", "tape", "golden", "samples"];

/// The Rust files in and below `folders`, without tests, as sorted paths from `root`.
pub fn source_files(root: &Path, folders: &[&str]) -> Result<Vec<String>, String> {
    let mut files = Vec::new();
    let mut paths: Vec<String> = folders.iter().map(|folder| folder.to_string()).collect();
    while let Some(path) = paths.pop() {
        if path.ends_with(".rs") {
            files.push(path);
        } else if root.join(&path).is_dir() {
            let entries = fs::read_dir(root.join(&path)).map_err(|error| format!("cannot read {path}: {error}"))?;
            let names = entries.flatten().map(|entry| entry.file_name().to_string_lossy().into_owned());
            let names = names.filter(|name| !TEST_MODULES.contains(&name.trim_end_matches(".rs")));
            paths.extend(names.map(|name| format!("{path}/{name}")));
        }
    }
    files.sort();
    Ok(files)
}

/// Visits the functions of a file, except tests. Constant functions cannot count, and `fmt` only makes text for people,
/// so they are left out too.
pub fn for_each_function(
    file: &str,
    text: &str,
    visit: impl FnMut(&syn::Signature, &syn::Block),
) -> Result<(), String> {
    Functions(visit).visit_file(&syn::parse_file(text).map_err(|error| format!("{file}: {error}"))?);
    Ok(())
}

struct Functions<F>(F);

impl<F: FnMut(&syn::Signature, &syn::Block)> Functions<F> {
    fn function(&mut self, attributes: &[syn::Attribute], signature: &syn::Signature, body: &syn::Block) {
        if !has_cfg_attribute(attributes) && signature.constness.is_none() && signature.ident != "fmt" {
            self.0(signature, body);
            self.visit_block(body);
        }
    }
}

impl<'ast, F: FnMut(&syn::Signature, &syn::Block)> Visit<'ast> for Functions<F> {
    fn visit_item(&mut self, item: &'ast syn::Item) {
        match item {
            syn::Item::Fn(item) => self.function(&item.attrs, &item.sig, &item.block),
            syn::Item::Impl(item) if !has_cfg_attribute(&item.attrs) => visit::visit_item_impl(self, item),
            syn::Item::Mod(item) if !has_cfg_attribute(&item.attrs) => visit::visit_item_mod(self, item),
            _ => {}
        }
    }

    fn visit_impl_item_fn(&mut self, item: &'ast syn::ImplItemFn) {
        self.function(&item.attrs, &item.sig, &item.block);
    }
}

fn has_cfg_attribute(attributes: &[syn::Attribute]) -> bool {
    attributes.iter().any(|attribute| attribute.path().is_ident("cfg"))
}
