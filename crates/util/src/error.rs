//! Prints an error together with its causes.

use std::error::Error;

/// Formats an error and its sources, outermost first, separated by `: `.
#[must_use]
pub fn error_chain(error: &dyn Error) -> String {
    let texts = std::iter::successors(Some(error), |&error| error.source()).map(ToString::to_string);
    texts.collect::<Vec<_>>().join(": ")
}

#[cfg(test)]
mod tests {
    use std::error::Error;
    use std::fmt;

    use super::error_chain;

    #[derive(Debug)]
    struct Level(&'static str, Option<Box<Level>>);

    impl fmt::Display for Level {
        fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
            formatter.write_str(self.0)
        }
    }

    impl Error for Level {
        fn source(&self) -> Option<&(dyn Error + 'static)> {
            self.1.as_deref().map(|source| source as _)
        }
    }

    #[test]
    fn every_cause_is_printed_outermost_first() {
        let inner = Level("open", Some(Box::new(Level("no such file", None))));
        assert_eq!(error_chain(&Level("start", Some(Box::new(inner)))), "start: open: no such file");
    }
}
