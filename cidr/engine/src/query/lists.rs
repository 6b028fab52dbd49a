//! Lists of blocks in queries: they select rows, or mark them with their names.
//!
//! A list has a row if one of its blocks contains the whole row.

use ec_blocks::Block;

use crate::language::{ListClause, ListNames, ParseError};
use crate::lists::{List, Lists};

/// Selects rows by whether lists have them.
#[derive(Debug)]
pub(crate) struct ListFilter<'a> {
    lists: Vec<(&'a str, &'a List)>,
    /// True for rows that are listed, false for the others.
    only: bool,
}

impl<'a> ListFilter<'a> {
    pub(crate) fn new(clause: &ListClause, lists: Option<&'a Lists>) -> Result<Self, ParseError> {
        Ok(Self { lists: named(&clause.names, lists)?, only: clause.only })
    }

    pub(crate) fn passes(&self, block: &Block) -> bool {
        self.lists.iter().any(|(_, list)| list.covers(block)) == self.only
    }
}

/// Names the lists that have a row.
#[derive(Debug)]
pub(crate) struct Marks<'a>(Vec<(&'a str, &'a List)>);

impl<'a> Marks<'a> {
    pub(crate) fn new(names: &ListNames, lists: Option<&'a Lists>) -> Result<Self, ParseError> {
        named(names, lists).map(Self)
    }

    pub(crate) fn of(&self, block: &Block) -> Vec<&'a str> {
        self.0.iter().filter(|(_, list)| list.covers(block)).map(|(name, _)| *name).collect()
    }
}

fn named<'a>(names: &ListNames, lists: Option<&'a Lists>) -> Result<Vec<(&'a str, &'a List)>, ParseError> {
    let all = || lists.into_iter().flat_map(Lists::iter).map(|(name, list)| (name, &**list));
    let ListNames::One(wanted) = names else { return Ok(all().collect()) };
    let Some(found) = all().find(|(name, _)| *name == wanted.value) else {
        let message = format!("there is no list \"{}\"", wanted.value);
        return Err(ParseError::new(message, wanted.span.clone()).expecting(all().map(|(name, _)| name)));
    };
    Ok(vec![found])
}
