//! Rewrites a source file to contain all its mutants. For example, `a < b` becomes
//!
//! ```text
//! (match (&(a), &(b)) { (l__, r__) => if crate::mutated(7) { *l__ <= *r__ } else { *l__ < *r__ } })
//! ```
//!
//! Marker comments delimit each mutant's code, so that a compile error can be attributed to it.

use std::collections::{BTreeSet, HashMap};
use std::ops::Range;

use proc_macro2::{LineColumn, Span};
use syn::spanned::Spanned;
use syn::visit::{self, Visit};

use super::Mutant;

/// The mutants at one site, as id and replacement text.
type Alternatives = Vec<(usize, String)>;

enum Change {
    /// Replaces a binary operator of the given `class`.
    Operator { left: Range<usize>, right: Range<usize>, operator: String, class: Class, alternatives: Alternatives },
    /// Removes the unary operator before `operand`.
    Unary { operand: Range<usize>, operator: String, id: usize },
    /// Returns a fixed value at the start of a function body.
    Body(Alternatives),
    /// Disables a match arm or replaces its guard.
    Guard { left_out: Option<usize>, guard: Option<Range<usize>>, alternatives: Alternatives },
}

#[derive(Clone, Copy)]
enum Class {
    Logic,
    Comparison,
    Arithmetic,
    Assignment,
}

struct Site {
    range: Range<usize>,
    change: Change,
}

struct File<'t> {
    text: &'t str,
    /// The byte offset of each line.
    lines: Vec<usize>,
    /// Mutants not yet assigned to a site, keyed by genre, line and column.
    mutants: HashMap<(String, usize, usize), Alternatives>,
    sites: Vec<Site>,
}

/// Returns `text` with `mutants` inserted, and the ids of those that cannot be inserted: mutants in
/// constants, in `let` chains, and in functions that return `impl Trait`.
pub fn with_mutants<'m>(text: &str, mutants: impl Iterator<Item = (usize, &'m Mutant)>) -> (String, BTreeSet<usize>) {
    let lines = std::iter::once(0).chain(text.match_indices('\n').map(|(at, _)| at + 1)).collect();
    let mut file = File { text, lines, mutants: HashMap::new(), sites: Vec::new() };
    for (id, mutant) in mutants {
        let site = (mutant.genre.clone(), mutant.line, mutant.column);
        file.mutants.entry(site).or_default().push((id, mutant.replacement.clone()));
    }
    file.visit_file(&syn::parse_file(text).expect("the source file parses"));
    // The sort is stable, so of two sites with the same range the outer one stays first.
    file.sites.sort_by_key(|site| (site.range.start, std::cmp::Reverse(site.range.end)));
    let unplaced = file.mutants.values().flatten().map(|(id, _)| *id).collect();
    (file.render(0..text.len(), 0), unplaced)
}

/// The mutants whose code contains offset `byte`: one if it lies in an alternative, and otherwise
/// all those of the enclosing site.
pub fn mutants_at(text: &str, byte: usize) -> Vec<usize> {
    let (mut inner, mut outer) = (Vec::new(), Vec::new());
    for (at, _) in text.match_indices("/*").take_while(|(at, _)| *at <= byte) {
        let Some((mark, _)) = text[at + 2..].split_once("*/") else { break };
        if let Some(id) = mark.strip_prefix('<') {
            inner.push(id);
        } else if mark.ends_with('>') {
            inner.pop();
        } else if let Some(ids) = mark.strip_prefix('{') {
            outer.push(ids);
        } else if mark.ends_with('}') {
            outer.pop();
        }
    }
    let ids = inner.last().or(outer.last()).copied().unwrap_or_default();
    ids.split(',').filter_map(|id| id.parse().ok()).collect()
}

/// Whether an expression binds names with `let`, and so cannot be moved.
fn binds(expression: &syn::Expr) -> bool {
    match expression {
        syn::Expr::Let(_) => true,
        syn::Expr::Binary(both) => matches!(both.op, syn::BinOp::And(_)) && (binds(&both.left) || binds(&both.right)),
        _ => false,
    }
}

fn choice(alternatives: &Alternatives, text: impl Fn(&str) -> String) -> String {
    let one = |(id, alternative): &(usize, String)| {
        format!("if crate::mutated({id}) {{/*<{id}*/{}/*{id}>*/}} else ", text(alternative))
    };
    alternatives.iter().map(one).collect()
}

impl File<'_> {
    fn take(&mut self, genre: &str, span: Span) -> Alternatives {
        let start = span.start();
        self.mutants.remove(&(genre.to_owned(), start.line, start.column + 1)).unwrap_or_default()
    }

    fn range(&self, span: Span) -> Range<usize> {
        let byte = |site: LineColumn| {
            let line = self.lines[site.line - 1];
            self.text[line..].char_indices().nth(site.column).map_or(self.text.len(), |(at, _)| line + at)
        };
        byte(span.start())..byte(span.end())
    }

    fn body(&mut self, signature: &syn::Signature, block: &syn::Block) {
        let is_opaque =
            matches!(&signature.output, syn::ReturnType::Type(_, kind) if self.text[self.range(kind.span())].contains("impl "));
        let Some(first) = block.stmts.first().filter(|_| signature.constness.is_none() && !is_opaque) else { return };
        let alternatives = self.take("FnValue", first.span());
        if !alternatives.is_empty() {
            let begin = self.range(block.brace_token.span.open()).end;
            self.sites.push(Site { range: begin..begin, change: Change::Body(alternatives) });
        }
    }

    /// The text of `range` with its mutants inserted. Sites before index `from` enclose the range
    /// and are skipped.
    fn render(&self, range: Range<usize>, from: usize) -> String {
        let (mut text, mut at) = (String::new(), range.start);
        let from = self.sites.partition_point(|site| site.range.start < range.start).max(from);
        for (number, site) in self.sites.iter().enumerate().skip(from) {
            if site.range.start >= range.end {
                break;
            }
            if site.range.start >= at && site.range.end <= range.end {
                text += &self.text[at..site.range.start];
                text += &self.render_change(&site.change, number + 1);
                at = site.range.end;
            }
        }
        text + &self.text[at..range.end]
    }

    fn render_change(&self, change: &Change, next: usize) -> String {
        let render = |range: &Range<usize>| self.render(range.clone(), next);
        let (ids, text): (Vec<usize>, String) = match change {
            Change::Operator { left, right, operator, class, alternatives } => {
                let (left, right) = (render(left), render(right));
                let text = match class {
                    // The right operand must short-circuit, and the left operand's temporaries must
                    // be dropped before it.
                    Class::Logic => {
                        let others = choice(alternatives, |other| format!("l__ {other} ({right})"));
                        format!("({{ let l__: bool = {left}; {others} {{ l__ {operator} ({right}) }} }})")
                    }
                    Class::Comparison => {
                        let others = choice(alternatives, |other| format!("*l__ {other} *r__"));
                        format!("(match (&({left}), &({right})) {{ (l__, r__) => {others} {{ *l__ {operator} *r__ }} }})")
                    }
                    Class::Arithmetic => {
                        let others = choice(alternatives, |other| format!("l__ {other} r__"));
                        format!("({{ let l__ = {left}; let r__ = {right}; {others} {{ l__ {operator} r__ }} }})")
                    }
                    Class::Assignment => {
                        let others = choice(alternatives, |other| format!("{left} {other} r__;"));
                        format!("({{ let r__ = {right}; {others} {{ {left} {operator} r__; }} }})")
                    }
                };
                (alternatives.iter().map(|(id, _)| *id).collect(), text)
            }
            Change::Unary { operand, operator, id } => {
                let others = choice(&vec![(*id, String::new())], |_| "x__".to_owned());
                (vec![*id], format!("({{ let x__ = {}; {others} {{ {operator}x__ }} }})", render(operand)))
            }
            Change::Body(alternatives) => {
                let one =
                    |(id, value): &(usize, String)| format!(" if crate::mutated({id}) {{/*<{id}*/return {value};/*{id}>*/}} ");
                (alternatives.iter().map(|(id, _)| *id).collect(), alternatives.iter().map(one).collect())
            }
            Change::Guard { left_out, guard, alternatives } => {
                let is_enabled = left_out.map_or("true".to_owned(), |id| format!("!crate::mutated({id})"));
                let text = match guard {
                    None => format!(" if {is_enabled} "),
                    Some(guard) => {
                        let others = choice(alternatives, str::to_owned);
                        format!("({is_enabled} && {{ let g__: bool = {}; {others} {{ g__ }} }})", render(guard))
                    }
                };
                (left_out.iter().copied().chain(alternatives.iter().map(|(id, _)| *id)).collect(), text)
            }
        };
        let ids = ids.iter().map(usize::to_string).collect::<Vec<_>>().join(",");
        format!("/*{{{ids}*/{text}/*{ids}}}*/")
    }
}

impl<'ast> Visit<'ast> for File<'_> {
    // Constants are evaluated at compile time, where `mutated` cannot be called.
    fn visit_item_const(&mut self, _: &'ast syn::ItemConst) {}
    fn visit_item_static(&mut self, _: &'ast syn::ItemStatic) {}
    fn visit_impl_item_const(&mut self, _: &'ast syn::ImplItemConst) {}
    fn visit_expr_const(&mut self, _: &'ast syn::ExprConst) {}
    fn visit_type(&mut self, _: &'ast syn::Type) {}
    fn visit_pat(&mut self, _: &'ast syn::Pat) {}
    fn visit_attribute(&mut self, _: &'ast syn::Attribute) {}

    fn visit_expr_repeat(&mut self, repeat: &'ast syn::ExprRepeat) {
        self.visit_expr(&repeat.expr);
    }

    fn visit_item_fn(&mut self, function: &'ast syn::ItemFn) {
        if function.sig.constness.is_none() {
            self.body(&function.sig, &function.block);
            visit::visit_item_fn(self, function);
        }
    }

    fn visit_impl_item_fn(&mut self, function: &'ast syn::ImplItemFn) {
        if function.sig.constness.is_none() {
            self.body(&function.sig, &function.block);
            visit::visit_impl_item_fn(self, function);
        }
    }

    fn visit_trait_item_fn(&mut self, function: &'ast syn::TraitItemFn) {
        if let Some(block) = &function.default {
            self.body(&function.sig, block);
        }
        visit::visit_trait_item_fn(self, function);
    }

    fn visit_expr_binary(&mut self, both: &'ast syn::ExprBinary) {
        use syn::BinOp::*;
        let is_free = !binds(&both.left) && !binds(&both.right);
        let alternatives = if is_free { self.take("BinaryOperator", both.op.span()) } else { Alternatives::new() };
        if !alternatives.is_empty() {
            let class = match both.op {
                And(_) | Or(_) => Class::Logic,
                Eq(_) | Ne(_) | Lt(_) | Le(_) | Gt(_) | Ge(_) => Class::Comparison,
                Add(_) | Sub(_) | Mul(_) | Div(_) | Rem(_) | BitXor(_) | BitAnd(_) | BitOr(_) | Shl(_) | Shr(_) => {
                    Class::Arithmetic
                }
                _ => Class::Assignment,
            };
            let (left, right) = (self.range(both.left.span()), self.range(both.right.span()));
            let operator = self.text[self.range(both.op.span())].to_owned();
            let change = Change::Operator { left, right, operator, class, alternatives };
            self.sites.push(Site { range: self.range(both.span()), change });
        }
        visit::visit_expr_binary(self, both);
    }

    fn visit_expr_unary(&mut self, unary: &'ast syn::ExprUnary) {
        if let [(id, _)] = self.take("UnaryOperator", unary.op.span())[..] {
            let operator = self.text[self.range(unary.op.span())].to_owned();
            let change = Change::Unary { operand: self.range(unary.expr.span()), operator, id };
            self.sites.push(Site { range: self.range(unary.span()), change });
        }
        visit::visit_expr_unary(self, unary);
    }

    fn visit_arm(&mut self, arm: &'ast syn::Arm) {
        let guard = arm.guard.as_ref().map(|(_, guard)| guard);
        if !guard.is_some_and(|guard| binds(guard)) {
            let left_out = self.take("MatchArm", arm.span()).first().map(|(id, _)| *id);
            let alternatives = guard.map_or(Alternatives::new(), |guard| self.take("MatchArmGuard", guard.span()));
            if left_out.is_some() || !alternatives.is_empty() {
                let end = self.range(arm.pat.span()).end;
                let guard = guard.map(|guard| self.range(guard.span()));
                let range = guard.clone().unwrap_or(end..end);
                self.sites.push(Site { range, change: Change::Guard { left_out, guard, alternatives } });
            }
        }
        visit::visit_arm(self, arm);
    }
}
