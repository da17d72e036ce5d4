//! Replaces the `protobuf-build` crate in the build script of `raft-proto`, and has only the methods that this script calls.
//!
//! The original runs `protoc`. It accepts only version 3 and bundles none for Apple silicon, so the build fails there. This crate
//! gives the same code generator its input from a parser that is written in Rust.
//!
//! The original also edits the generated code to reject unknown enum values. We need not, because a node parses only protobuf that it
//! has just encoded (see `deny.toml`).

use std::path::PathBuf;
use std::{env, fs, io};

use protobuf_codegen_pure::{Codegen, Customize};

/// Generates Rust code from `.proto` files.
#[derive(Debug, Default)]
pub struct Builder {
    codegen: Codegen,
}

impl Builder {
    /// A builder without input files.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds every file of a directory as an input.
    ///
    /// # Panics
    /// If the directory cannot be read.
    pub fn search_dir_for_protos(&mut self, directory: &str) -> &mut Self {
        let entries: io::Result<Vec<_>> = fs::read_dir(directory).and_then(Iterator::collect);
        let entries = entries.unwrap_or_else(|error| panic!("cannot list {directory}: {error}"));

        self.codegen.inputs(entries.iter().map(fs::DirEntry::path));
        self
    }

    /// Adds directories in which imports are looked up.
    pub fn includes(&mut self, directories: &[String]) -> &mut Self {
        self.codegen.includes(directories);
        self
    }

    /// Allows imports of Google's standard files and of `rustproto.proto`. The parser has them built in.
    pub fn include_google_protos(&mut self) -> &mut Self {
        self
    }

    /// Writes a module for each input, and a `mod.rs`, to `$OUT_DIR/protos`.
    ///
    /// # Panics
    /// If an input is invalid or the output cannot be written.
    pub fn generate(&mut self) {
        let output = PathBuf::from(env::var_os("OUT_DIR").expect("cargo sets it for build scripts")).join("protos");
        self.codegen.out_dir(&output).customize(Customize { gen_mod_rs: Some(true), ..Customize::default() });

        if let Err(error) = fs::create_dir_all(&output).and_then(|()| self.codegen.run()) {
            panic!("cannot generate code in {}: {error}", output.display());
        }
    }
}
