//! Counts the entries of lists and maps in a request before it is decoded. An empty item takes two bytes on the wire
//! and up to a kilobyte in memory, so the limit of a request's size does not protect a member.

use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};
use prost_reflect::{FieldDescriptor, Kind, MessageDescriptor};

use crate::Problem;
use crate::rest::POOL;

/// Maximum number of objects in one list. The longest valid list is a batch of 1,000.
pub(crate) const OBJECTS_MAX: usize = 1_024;
/// Maximum number of objects in all lists of a request, and entries of its maps: one for every ten bytes of the largest.
/// Texts and numbers in lists take little memory, and do not count.
pub(crate) const ENTRIES_MAX: usize = 100_000;

/// A limit that a request exceeds.
#[derive(Clone, Copy)]
pub(crate) enum Excess {
    Objects,
    Entries,
    /// A length that does not fit. The decoder would read on behind it, and fail only afterwards.
    Damage,
}

impl Excess {
    pub fn at(self, path: &str) -> Problem {
        let text = match self {
            Excess::Objects => format!("has more than {OBJECTS_MAX} items"),
            Excess::Entries => {
                format!("the lists and maps of the request have more than {ENTRIES_MAX} objects and entries")
            }
            Excess::Damage => return Problem::invalid(crate::excerpt(path.to_owned()), "is not valid protobuf"),
        };
        Problem::invalid(crate::excerpt(path.to_owned()), text).hint("send less at a time")
    }
}

/// Refuses an encoded `M` with too many entries, if it is a request of the public API.
pub fn check_entries<M>(encoded: &[u8]) -> Result<(), Problem> {
    check(std::any::type_name::<M>(), encoded)
}

fn check(rust_type: &str, encoded: &[u8]) -> Result<(), Problem> {
    let name = rust_type.rsplit_once("::v1::").map(|(_, name)| name);
    let name = name.filter(|name| encoded.len() > 2 * OBJECTS_MAX && name.ends_with("Request"));
    match name.and_then(|name| POOL.get_message_by_name(&format!("quorate.v1.{name}"))) {
        Some(message) => count(&message, encoded, &mut Vec::new(), &mut 0).map_err(|(excess, path)| excess.at(&path)),
        None => Ok(()),
    }
}

/// `lists` has the lengths so far: a message may come in pieces, which are joined.
fn count(
    message: &MessageDescriptor,
    mut rest: &[u8],
    lists: &mut Vec<(FieldDescriptor, usize)>,
    entries: &mut usize,
) -> Result<(), (Excess, String)> {
    while !rest.is_empty() {
        let (number, content) = next_field(&mut rest).ok_or_else(|| (Excess::Damage, message.name().to_owned()))?;
        let Some(field) = message.get_field(number) else { continue };
        let Kind::Message(inner) = field.kind() else { continue };
        *entries += usize::from(field.is_list() || field.is_map());
        if *entries > ENTRIES_MAX {
            return Err((Excess::Entries, field.name().to_owned()));
        }
        if field.is_list() {
            let place = lengthen(lists, &field);
            if place >= OBJECTS_MAX {
                return Err((Excess::Objects, field.name().to_owned()));
            }
            count(&inner, content, &mut Vec::new(), entries)
                .map_err(|(excess, path)| (excess, format!("{}[{place}].{path}", field.name())))?;
        } else if !field.is_map() {
            count(&inner, content, lists, entries)
                .map_err(|(excess, path)| (excess, format!("{}.{path}", field.name())))?;
        }
    }
    Ok(())
}

/// Counts one more item of the list `field`, and returns its index.
fn lengthen(lists: &mut Vec<(FieldDescriptor, usize)>, field: &FieldDescriptor) -> usize {
    if let Some((_, last)) = lists.iter_mut().find(|(list, _)| list == field) {
        *last += 1;
        return *last;
    }
    lists.push((field.clone(), 0));
    0
}

/// Returns the number of the next field, and its content unless that is a number.
fn next_field<'b>(rest: &mut &'b [u8]) -> Option<(u32, &'b [u8])> {
    let (number, kind) = decode_key(rest).ok()?;
    if kind != WireType::LengthDelimited {
        return skip_field(kind, number, rest, DecodeContext::default()).ok().map(|()| (number, &[][..]));
    }
    let length = usize::try_from(decode_varint(rest).ok()?).ok()?;
    let (content, behind) = rest.split_at_checked(length)?;
    *rest = behind;
    Some((number, content))
}

#[cfg(test)]
mod tests {
    use prost::Message;

    use super::*;
    use crate::v1;

    fn refused_field<M: Message>(request: &M, pieces: usize) -> Option<String> {
        Some(check_entries::<M>(&request.encode_to_vec().repeat(pieces)).err()?.field?.to_string())
    }

    #[test]
    fn a_list_is_counted_over_all_pieces_of_its_message() {
        let manifest = v1::Manifest { containers: vec![Default::default(); 512], ..Default::default() };
        let plan = v1::PlanManifestRequest { manifest: Some(manifest), ..Default::default() };
        assert_eq!(refused_field(&plan, 2), None);
        assert_eq!(refused_field(&plan, 3).as_deref(), Some("manifest.containers"));
    }

    #[test]
    fn a_length_that_ends_too_early_hides_no_list() {
        let spec = v1::ContainerSpec { networks: vec![Default::default(); 2_000], ..Default::default() };
        let manifest = v1::Manifest { containers: vec![spec], ..Default::default() }.encode_to_vec();
        for length in [2, 4] {
            let plan = [&[0x0a, length][..], &manifest].concat();
            let problem = check_entries::<v1::PlanManifestRequest>(&plan).expect_err("it is damaged");
            assert_eq!(&*problem.message, "is not valid protobuf");
        }
    }

    #[test]
    fn short_lists_count_together_and_answers_have_no_limit() {
        let batch = |spec, items| v1::BatchCreateContainersRequest {
            items: vec![v1::CreateContainerRequest { spec: Some(spec), ..Default::default() }; items],
        };
        let spec = v1::ContainerSpec { networks: vec![Default::default(); 1_000], ..Default::default() };
        assert_eq!(refused_field(&batch(spec, 100), 1).as_deref(), Some("items[99].spec.networks"));
        let spec = v1::ContainerSpec { possible_owners: vec!["node-12".into(); 100], ..Default::default() };
        assert_eq!(refused_field(&batch(spec, 1_000), 1), None, "release 0.5.0 took this");
        let answer = v1::ListContainersReply { containers: vec![Default::default(); 2_000], ..Default::default() };
        assert_eq!(refused_field(&answer, 1), None);
    }
}
