//! Reads the modules and types of the workspace from its source, and resolves paths to them.
//!
//! It stands in for rustdoc's JSON output, which needs a nightly compiler and a second build. It
//! follows no glob imports, and knows only the macros that `Items::read_item` names.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use proc_macro2::{Delimiter, TokenStream, TokenTree};

use super::imports::{Name, use_tree};

/// Public members by their spelling in `api.txt`.
type Members = BTreeMap<String, Member>;

/// What a module or a type contains.
#[derive(Default)]
pub(super) struct Scope {
    pub(super) is_module: bool,
    is_private: bool,
    /// Whether callers can rely on knowing all variants or fields.
    pub(super) is_closed: bool,
    pub(super) members: Members,
}

/// A public name in a [`Scope`].
#[derive(Clone, Copy, Default)]
pub(super) struct Member {
    /// Whether it is a method, constant, field or variant with `#[doc(hidden)]`.
    pub(super) is_hidden: bool,
    pub(super) is_field_or_variant: bool,
}

/// The items of several crates. Each [`Name`] starts with that of its crate.
#[derive(Default)]
pub(super) struct Items {
    /// The modules and types, by the path of their definition.
    pub(super) scopes: BTreeMap<Name, Scope>,
    /// The modules that have a public glob import.
    pub(super) globs: Vec<Name>,
    /// The path that each imported name stands for, as written.
    imports: BTreeMap<Name, Name>,
    /// The module, the type as written, and the public members of each inherent `impl`.
    impls: Vec<(Name, Name, Members)>,
}

impl Items {
    /// Reads crates, given their names and `src` directories.
    pub(super) fn read(crates: impl Iterator<Item = (String, impl AsRef<Path>)>) -> Self {
        let mut all = Self::default();
        for (name, src) in crates {
            all.read_module(&[name], src.as_ref(), lex(&src.as_ref().join("lib.rs")));
        }
        for (module, path, members) in std::mem::take(&mut all.impls) {
            all.scopes.entry(all.resolve(&module, &path)).or_default().members.extend(members);
        }
        all
    }

    /// Returns where `path`, as written in `module`, is defined.
    pub(super) fn resolve(&self, module: &[String], path: &[String]) -> Name {
        let is_crate = self.scopes.contains_key(&path[..1]);
        let mut at = if is_crate { Name::new() } else { module.to_vec() };
        for (index, name) in path.iter().enumerate() {
            match name.as_str() {
                "crate" => at.truncate(1),
                "super" => drop(at.pop()),
                "self" => {}
                _ => at.push(name.clone()),
            }
            // A module and a function can have the same name.
            let is_module = self.scopes.get(&at).is_some_and(|it| it.is_module);
            if let Some(import) = self.imports.get(&at)
                && !(is_module && (index + 1 < path.len() || self.scope(&at).is_some()))
            {
                at = self.resolve(&at[..at.len() - 1], import);
            }
        }
        at
    }

    /// Returns the type or the public module that is defined at `path`.
    pub(super) fn scope(&self, path: &[String]) -> Option<&Scope> {
        self.scopes.get(path).filter(|scope| !scope.is_private)
    }

    fn read_module(&mut self, module: &[String], folder: &Path, body: TokenStream) {
        self.scopes.entry(module.to_vec()).or_default().is_module = true;
        split_items(body).for_each(|item| self.read_item(module, folder, &item));
    }

    fn read_item(&mut self, module: &[String], folder: &Path, item: &Item) {
        let words = item.words();
        let Some(keyword) = words.first() else { return };
        let body = match item.tokens.last() {
            Some(TokenTree::Group(group)) => Some(group.stream()),
            _ => None,
        };
        let child = |name: &str| [module, &[name.to_owned()]].concat();
        let mut declared = Vec::from_iter(words.get(1).cloned());
        let parts = || split_list(body.clone().unwrap_or_default());
        let mut add_type = |name: &str, is_closed: bool, members: Members| {
            let is_closed = is_closed && !item.attributes.contains("non_exhaustive");
            self.scopes.insert(child(name), Scope { is_closed, members, ..Scope::default() });
        };
        match keyword.as_str() {
            "enum" => add_type(&words[1], true, parts().map(variant).collect()),
            "struct" => {
                let public = parts().enumerate().filter(|(_, field)| field.is_public);
                let fields = public.map(|(index, field)| match field.field_name() {
                    Some(name) => field.member(name, true),
                    None => field.member(index.to_string(), true),
                });
                add_type(&words[1], parts().all(|field| field.is_public), fields.collect());
            }
            "trait" => {
                let members = split_items(body.unwrap()).filter(|item| item.words().len() > 1);
                add_type(&words[1], false, members.map(associated_member).collect());
            }
            // These two macros define public types.
            "codes" => {
                let mut entries = split_items(body.unwrap());
                let name = entries.next().unwrap().words().remove(0);
                add_type(&name, true, entries.map(variant).collect());
            }
            "counters" => add_type("Totals", true, parts().map(variant).collect()),
            "impl" => {
                let path =
                    Vec::from_iter(words[1..].iter().take_while(|it| *it != "where").cloned());
                if !path.iter().any(|word| word == "for" || word == "dyn") {
                    let public = split_items(body.unwrap()).filter(|it| it.is_public);
                    let mut members = Members::from_iter(public.map(associated_member));
                    members.values_mut().for_each(|it| it.is_hidden |= item.is_hidden());
                    self.impls.push((module.to_vec(), path, members));
                }
            }
            "mod" => {
                let folder = folder.join(&words[1]);
                let file = [folder.with_extension("rs"), folder.join("mod.rs")];
                let body = body.unwrap_or_else(|| lex(file.iter().find(|it| it.exists()).unwrap()));
                self.read_module(&child(&words[1]), &folder, body);
                self.scopes.get_mut(&child(&words[1])).unwrap().is_private = !item.is_public;
            }
            "use" => {
                let text = TokenStream::from_iter(item.tokens[1..].to_vec()).to_string();
                self.globs.extend((item.is_public && text.contains('*')).then(|| module.to_vec()));
                declared.clear();
                for (mut path, alias) in use_tree(&text.replace(" :: ", "::")) {
                    path.pop_if(|last| last == "self");
                    let name = alias.unwrap_or_else(|| path.last().unwrap().clone());
                    // `use anyhow::anyhow` and `use child::*` would resolve to themselves.
                    if path[0] != name || path.len() > 1 && self.scopes.contains_key(&child(&name))
                    {
                        self.imports.insert(child(&name), path);
                    }
                    declared.push(name);
                }
            }
            _ if words.last().unwrap() == "if_test_util" => {
                self.read_module(module, folder, body.unwrap());
            }
            _ => {}
        }
        if item.is_public {
            let members = declared.into_iter().map(|name| (name, Member::default()));
            self.scopes.get_mut(module).unwrap().members.extend(members);
        }
    }
}

/// An item, a field or a variant.
struct Item {
    attributes: String,
    is_public: bool,
    /// What follows the attributes and the visibility.
    tokens: Vec<TokenTree>,
}

impl Item {
    fn parse(mut tokens: &[TokenTree]) -> Self {
        let (mut attributes, mut is_public) = (String::new(), false);
        loop {
            tokens = match tokens {
                [hash, TokenTree::Group(group), rest @ ..] if is_punct(hash, '#') => {
                    let text = group.stream().to_string().replace(' ', "");
                    attributes.extend(Some(text).filter(|text| !text.starts_with("doc=")));
                    rest
                }
                [hash, _, _, rest @ ..] if is_punct(hash, '#') => rest,
                [TokenTree::Ident(word), TokenTree::Group(group), rest @ ..]
                    if word == "pub" && group.delimiter() == Delimiter::Parenthesis =>
                {
                    rest
                }
                [TokenTree::Ident(word), rest @ ..] if word == "pub" => {
                    is_public = true;
                    rest
                }
                _ => return Self { attributes, is_public, tokens: tokens.to_vec() },
            }
        }
    }

    /// Returns the keywords and names outside of any brackets, without the qualifiers of a function.
    fn words(&self) -> Vec<String> {
        let tokens = strip_generics(self.tokens.iter().cloned());
        let words = tokens.iter().filter(|token| matches!(token, TokenTree::Ident(_)));
        let mut words = Vec::from_iter(words.map(ToString::to_string));
        while words.len() > 2 && ["async", "unsafe", "fn"].contains(&words[1].as_str())
            || words.first().is_some_and(|word| word == "async" || word == "unsafe")
        {
            words.remove(0);
        }
        words
    }

    fn field_name(&self) -> Option<String> {
        match &self.tokens[..] {
            [name, colon, next, ..] if is_punct(colon, ':') && !is_punct(next, ':') => {
                Some(name.to_string())
            }
            _ => None,
        }
    }

    fn is_hidden(&self) -> bool {
        self.attributes.contains("doc(hidden)")
    }

    fn member(&self, name: String, is_field_or_variant: bool) -> (String, Member) {
        (name, Member { is_hidden: self.is_hidden(), is_field_or_variant })
    }
}

/// Spells a variant as `Unit`, `Tuple(2)` or `Struct{a,b}`.
fn variant(item: Item) -> (String, Member) {
    let fields = match item.tokens.get(1) {
        Some(TokenTree::Group(group)) if group.delimiter() == Delimiter::Brace => {
            let names = split_list(group.stream()).filter_map(|field| field.field_name());
            format!("{{{}}}", Vec::from_iter(names).join(","))
        }
        Some(TokenTree::Group(group)) => format!("({})", split_list(group.stream()).count()),
        _ => String::new(),
    };
    item.member(format!("{}{fields}", item.tokens[0]), true)
}

/// Spells an associated item as `method()`, `CONSTANT` or `ARRAY[3]`.
fn associated_member(item: Item) -> (String, Member) {
    let words = item.words();
    let suffix = match item.tokens.get(3) {
        _ if words[0] == "fn" => "()".to_owned(),
        Some(TokenTree::Group(array)) if array.delimiter() == Delimiter::Bracket => {
            format!("[{}]", array.stream().into_iter().last().unwrap())
        }
        _ => String::new(),
    };
    item.member(format!("{}{suffix}", words[1]), false)
}

/// Splits the body of a module, a trait or an `impl`. Skips `#[cfg(test)]` items.
fn split_items(body: TokenStream) -> impl Iterator<Item = Item> {
    let ends_item = |token: &TokenTree| match token {
        TokenTree::Group(group) => group.delimiter() == Delimiter::Brace,
        token => is_punct(token, ';'),
    };
    let tokens = Vec::from_iter(body);
    let mut items = Vec::from_iter(tokens.split_inclusive(ends_item).map(Item::parse));
    items.iter_mut().for_each(|item| drop(item.tokens.pop_if(|last| is_punct(last, ';'))));
    items.into_iter().filter(|item| !item.attributes.contains("cfg(test)"))
}

/// Splits a list of fields or variants. Skips `#[cfg(test)]` ones.
fn split_list(body: TokenStream) -> impl Iterator<Item = Item> {
    let tokens = strip_generics(body.into_iter());
    let parts = tokens.split(|token| is_punct(token, ',')).filter(|part| !part.is_empty());
    let parts = Vec::from_iter(parts.map(Item::parse));
    parts.into_iter().filter(|item| !item.attributes.contains("cfg(test)"))
}

/// Drops everything in angle brackets, which the lexer does not group.
fn strip_generics(tokens: impl Iterator<Item = TokenTree>) -> Vec<TokenTree> {
    let (mut depth, mut follows_minus) = (0, false);
    let is_outside = |token: &TokenTree| {
        let closes = is_punct(token, '>') && !follows_minus;
        follows_minus = is_punct(token, '-');
        depth += i32::from(is_punct(token, '<')) - i32::from(closes);
        depth == 0 && !closes
    };
    tokens.filter(is_outside).collect()
}

fn is_punct(token: &TokenTree, expected: char) -> bool {
    matches!(token, TokenTree::Punct(punct) if punct.as_char() == expected)
}

fn lex(file: &Path) -> TokenStream {
    fs::read_to_string(file).unwrap().parse().unwrap()
}
