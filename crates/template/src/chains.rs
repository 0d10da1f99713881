//! Refuses chains of operators or of `elif` that would overflow the stack. The engine limits only the nesting
//! of brackets and blocks, but it also recurses once for each link of a chain.

use minijinja::Error;
use minijinja::machinery::{Token, tokenize};
use minijinja::syntax::SyntaxConfig;

use super::limits::LIMIT_ERROR;

/// The most operators, filters, attributes and branches on the way to any part of a template.
const LINKS_MAX: usize = 500;

/// An open bracket or `if` block.
#[derive(Clone, Copy)]
struct Level {
    /// The links before it.
    before: usize,
    /// The links of its longest finished item.
    longest: usize,
}

/// Checks `source` before it is parsed. The parser reports all other errors.
pub fn check_chains(source: &str, is_expression: bool, syntax: &SyntaxConfig) -> Result<(), Error> {
    if source.len() <= LINKS_MAX {
        return Ok(());
    }
    let (mut brackets, mut branches) = (Vec::<Level>::new(), Vec::<usize>::new());
    let (mut links, mut starts_block) = (0, false);
    for (token, _) in tokenize(source, is_expression, syntax.clone()).map_while(Result::ok) {
        match token {
            Token::VariableEnd if is_expression => break,
            Token::VariableEnd | Token::BlockEnd => links = 0,
            Token::Ident("if") if starts_block => branches.push(0),
            Token::Ident("elif") if starts_block => {
                branches.last_mut().into_iter().for_each(|count| *count += 1);
            }
            Token::Ident("endif") if starts_block => drop(branches.pop()),
            Token::ParenOpen | Token::BracketOpen | Token::BraceOpen => {
                links += 1;
                brackets.push(Level { before: links, longest: links });
            }
            Token::Comma => {
                if let Some(level) = brackets.last_mut() {
                    level.longest = level.longest.max(std::mem::replace(&mut links, level.before));
                }
            }
            Token::ParenClose | Token::BracketClose | Token::BraceClose => {
                links = links.max(brackets.pop().map_or(0, |level| level.longest));
            }
            Token::Ident("not" | "and" | "or" | "in" | "is" | "if")
            | Token::Plus
            | Token::Minus
            | Token::Mul
            | Token::Div
            | Token::FloorDiv
            | Token::Pow
            | Token::Mod
            | Token::Dot
            | Token::Tilde
            | Token::Pipe => links += 1,
            _ => {}
        }
        starts_block = matches!(token, Token::BlockStart);
        if links + branches.iter().sum::<usize>() > LINKS_MAX {
            let message = format!(
                "the template chains more than {LINKS_MAX} operators, filters, attributes or `elif` branches"
            );
            return Err(Error::new(LIMIT_ERROR, message));
        }
    }
    Ok(())
}
