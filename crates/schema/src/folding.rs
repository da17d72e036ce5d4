//! The cost of compiling a regex that ignores case.
//!
//! The engine folds a class by visiting each of its code points, and no size limit of its own bounds that. `\p{Any}` takes about 15 ms.

use regex_syntax::ast::parse::Parser;
use regex_syntax::ast::{self, Ast, ClassPerlKind, ClassSetBinaryOp, ClassSetItem, Flag, Visitor};
use regex_syntax::hir::translate::Translator;
use regex_syntax::hir::{Class, Hir, HirKind};

/// Whether patterns in the syntax of the `regex` crate together fold too many code points. An invalid pattern folds none.
pub fn is_costly_to_fold(patterns: impl IntoIterator<Item = impl AsRef<str>>) -> bool {
    let count = |pattern: &str| ast::visit(&Parser::new().parse(pattern).ok()?, Folding::default()).ok();
    patterns.into_iter().filter_map(|pattern| count(pattern.as_ref())).sum::<u64>() > CODE_POINTS_MAX
}

/// An upper bound on the code points that one pattern folds.
#[derive(Default)]
struct Folding {
    /// Whether the flag `i` has been set so far, in any scope.
    ignores_case: bool,
    /// The number of enclosing set operations and nested brackets. Each folds its contents again.
    depth: u64,
    code_points: u64,
}

impl Folding {
    const fn add(&mut self, code_points: u64) {
        if self.ignores_case {
            self.code_points += code_points * (self.depth + 1);
        }
    }
}

impl Visitor for Folding {
    type Output = u64;
    type Err = ();

    fn finish(self) -> Result<u64, ()> {
        Ok(self.code_points)
    }

    fn visit_pre(&mut self, node: &Ast) -> Result<(), ()> {
        let sets_flag = |flags: &ast::Flags| flags.flag_state(Flag::CaseInsensitive) == Some(true);
        match node {
            Ast::Flags(set) => self.ignores_case |= sets_flag(&set.flags),
            Ast::Group(group) => self.ignores_case |= group.flags().is_some_and(sets_flag),
            Ast::ClassUnicode(class) => self.add(size_of_class(class)),
            _ => {}
        }
        Ok(())
    }

    fn visit_class_set_item_pre(&mut self, item: &ClassSetItem) -> Result<(), ()> {
        self.add(match item {
            ClassSetItem::Range(range) => u64::from(range.end.c) - u64::from(range.start.c),
            ClassSetItem::Unicode(class) => size_of_class(class),
            ClassSetItem::Perl(ast::ClassPerl { negated: true, .. })
            | ClassSetItem::Ascii(ast::ClassAscii { negated: true, .. }) => ALL_CODE_POINTS,
            ClassSetItem::Bracketed(class) if class.negated => ALL_CODE_POINTS,
            ClassSetItem::Perl(ast::ClassPerl { kind: ClassPerlKind::Word, .. }) => WORD_CODE_POINTS,
            _ => 0,
        });
        self.depth += u64::from(matches!(item, ClassSetItem::Bracketed(_)));
        Ok(())
    }

    fn visit_class_set_item_post(&mut self, item: &ClassSetItem) -> Result<(), ()> {
        self.depth -= u64::from(matches!(item, ClassSetItem::Bracketed(_)));
        Ok(())
    }

    fn visit_class_set_binary_op_pre(&mut self, _: &ClassSetBinaryOp) -> Result<(), ()> {
        self.depth += 1;
        Ok(())
    }

    fn visit_class_set_binary_op_post(&mut self, _: &ClassSetBinaryOp) -> Result<(), ()> {
        self.depth -= 1;
        Ok(())
    }
}

/// The code points of a named class. A negated one counts fully, because the engine may fold it before and after the negation.
fn size_of_class(class: &ast::ClassUnicode) -> u64 {
    if class.negated || class.is_negated() {
        return ALL_CODE_POINTS;
    }

    let translated = Translator::new().translate("", &Ast::class_unicode(class.clone()));
    match translated.map(Hir::into_kind) {
        Ok(HirKind::Class(Class::Unicode(set))) => set.iter().map(|range| range.len() as u64).sum(),
        Ok(_) | Err(_) => 0,
    }
}

const ALL_CODE_POINTS: u64 = 0x11_0000;
const WORD_CODE_POINTS: u64 = 150_000;
const CODE_POINTS_MAX: u64 = 8 * ALL_CODE_POINTS;
