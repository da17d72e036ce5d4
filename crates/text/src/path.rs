//! Paths that no shell has expanded, as in a configuration file or after `--flag=`.

use std::path::{Path, PathBuf};

/// Replaces a leading `~` with the home directory. A path that exists as written is kept, because version 0.1.0 took `~` as an
/// ordinary name and may have stored data there.
///
/// # Errors
/// A message for the user if the path is empty, or the home directory is unknown.
pub fn expand(text: &str) -> Result<PathBuf, String> {
    let path = Path::new(text);
    match path.strip_prefix("~") {
        _ if text.is_empty() => Err("expected a path".to_owned()),
        Ok(rest) if !path.exists() => {
            std::env::home_dir().map(|home| home.join(rest)).ok_or_else(|| "cannot expand ~: set HOME".to_owned())
        }
        Ok(_) | Err(_) => Ok(path.to_path_buf()),
    }
}

#[cfg(test)]
mod tests {
    use super::{Path, expand};

    #[test]
    fn only_a_leading_tilde_is_the_home_directory() {
        assert_eq!(expand("~/mq").ok(), std::env::home_dir().map(|home| home.join("mq")));
        for text in ["a/~", "./~/mq", "~mq"] {
            assert_eq!(expand(text).as_deref(), Ok(Path::new(text)));
        }
    }
}
