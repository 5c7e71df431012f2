//! Pages of lists. A token says where the list continues and is valid only for the same request.

use std::fmt::Display;

use prost::Message;
use proto::{Problem, v1};
use sha2::{Digest, Sha256};

const SIZE: u32 = 100;
const SIZE_MAX: u32 = 1_000;
/// Maximum size of the encoded items of a page: half of what a gRPC client takes by default, because hiding secrets can
/// make an answer longer.
const BYTES_MAX: usize = 2 << 20;

/// The requested part of a list.
#[derive(Debug, PartialEq, Eq)]
pub struct Page {
    pub size: usize,
    /// Key of the last item of the previous page.
    pub after: Option<String>,
    bound_to: String,
}

impl Page {
    /// Reads the requested page. `request` describes which items are in the list; the token of another list is refused.
    pub fn of(page: Option<&v1::PageRequest>, request: &str) -> Result<Page, Problem> {
        let (size, token) = page.map_or((0, ""), |page| (page.size, page.token.as_str()));
        if size > SIZE_MAX {
            return Err(Problem::invalid("page.size", format!("{size} is above {SIZE_MAX}")));
        }
        let size = if size == 0 { SIZE } else { size };
        let digest = Sha256::digest(request);
        let bound_to = hex::encode(&digest[..4]);
        let after = match token.split_once('.') {
            _ if token.is_empty() => None,
            Some((bound, key)) if bound == bound_to => Some(key.to_owned()),
            _ => {
                return Err(Problem::invalid("page.token", "is not a token of this list").hint("begin without a token"));
            }
        };
        Ok(Page { size: size as usize, after, bound_to })
    }

    /// Returns the first of `items` that fit into the page, at least one, and the token for the next page. Each item comes
    /// with its key. Takes one item more than fits, which shows that there is a next page.
    pub fn fill<K: Display, T: Message>(
        &self,
        items: impl IntoIterator<Item = (K, T)>,
    ) -> (Vec<T>, Option<v1::PageReply>) {
        let (mut page, mut bytes, mut last) = (Vec::new(), 0, None);
        for (key, item) in items {
            bytes += item.encoded_len();
            if let Some(last) = last.filter(|_| page.len() == self.size || bytes > BYTES_MAX) {
                return (page, Some(v1::PageReply { next_token: format!("{}.{last}", self.bound_to) }));
            }
            page.push(item);
            last = Some(key);
        }
        (page, Some(v1::PageReply::default()))
    }

    /// Returns the key as a number.
    pub fn after_number(&self) -> Result<u64, Problem> {
        let after = self.after.as_deref().unwrap_or("0");
        after.parse().map_err(|_| Problem::invalid("page.token", "is not a token of this list"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn page(size: u32, token: &str, request: &str) -> Result<Page, Problem> {
        Page::of(Some(&v1::PageRequest { size, token: token.to_owned() }), request)
    }

    #[test]
    fn pages_follow_each_other_without_gap_and_belong_to_their_list() {
        let all: Vec<u64> = (1..=7).collect();
        let (mut token, mut seen) = (String::new(), Vec::new());
        loop {
            let part = page(3, &token, "nodes").expect("a page");
            let after = part.after_number().expect("a number");
            let (items, next) = part.fill(all.iter().filter(|item| **item > after).map(|item| (item, *item)));
            token = next.expect("a reply").next_token;
            seen.extend(items);
            if token.is_empty() {
                break;
            }
            assert_eq!(page(3, &token, "containers").map_err(|problem| problem.field), Err(Some("page.token".into())));
        }
        assert_eq!(seen, all);
        assert!(page(1_001, "", "nodes").is_err());
    }

    #[test]
    fn a_page_ends_before_it_gets_too_large_and_has_at_least_one_item() {
        let fill = |sizes: &[usize]| {
            let (items, next) =
                page(0, "", "").expect("a page").fill(sizes.iter().map(|it| "x".repeat(*it)).enumerate());
            (items.len(), next.expect("a reply").next_token.split_once('.').map(|(_, key)| key.to_owned()))
        };
        assert_eq!(fill(&[BYTES_MAX / 3; 4]), (2, Some("1".into())));
        assert_eq!(fill(&[BYTES_MAX + 1, 1]), (1, Some("0".into())));
        assert_eq!(fill(&[BYTES_MAX + 1]), (1, None));
    }
}
