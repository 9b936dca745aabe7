//! Stores the contents of sets, lists and queues. Each content has a number, and shares memory with the content that it
//! was made from. So memory grows linearly with the number of changes, not quadratically.
//!
//! Equal contents have the same number. Contents are looked up by a fingerprint of 122 bits. Two different contents of
//! a history having the same fingerprint is about as likely as a hardware error.

use imbl::{OrdSet, Vector};
use indexmap::IndexMap;
use rustc_hash::{FxBuildHasher, FxHashMap, FxHashSet};

/// The number of an interned value.
type Element = u32;

#[derive(Clone, Debug)]
enum Elements {
    InOrder(Vector<Element>),
    Unordered(OrdSet<Element>),
}

#[derive(Clone, Debug)]
struct Content {
    elements: Elements,
    print: Fingerprint,
    /// The previous content and the added element, if this content was made by an addition.
    made_from: Option<(u32, Element)>,
    /// An element that a read of a set answered twice. Such a content is not equal to any real set.
    twice: Option<Element>,
}

/// Two sums of the elements' hashes, modulo a prime. In a list, each hash is multiplied by a power for its position.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Fingerprint([u64; 2]);

const PRIME: u64 = (1 << 61) - 1;
const BASES: [u64; 2] = [0x0123_4567_89ab_cdef, 0x1b87_3593_cc9e_2d51];

fn multiply(one: u64, other: u64) -> u64 {
    (u128::from(one) * u128::from(other) % u128::from(PRIME)) as u64
}

/// The hashes of an element, from the generator `splitmix64`.
fn hashes(element: Element) -> [u64; 2] {
    [1, 2].map(|stream: u64| {
        let mut mixed = ((u64::from(element) << 2) | stream).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (mixed ^ (mixed >> 31)) % PRIME
    })
}

impl Fingerprint {
    /// Combines each of the two sums with the corresponding number of `other`.
    fn with(self, other: [u64; 2], combine: impl Fn(u64, u64) -> u64) -> Self {
        Fingerprint([0, 1].map(|part| combine(self.0[part], other[part])))
    }

    fn plus(self, element: Element) -> Self {
        self.with(hashes(element), |sum, hash| (sum + hash) % PRIME)
    }

    fn followed_by(self, element: Element) -> Self {
        self.with(BASES, multiply).plus(element)
    }
}

/// All contents that have occurred in a search.
#[derive(Clone, Debug)]
pub(super) struct Collections {
    is_set: bool,
    /// The contents, keyed by length and fingerprint. The number of a content is its index in this map.
    contents: IndexMap<(usize, Fingerprint), Content, FxBuildHasher>,
    /// The powers of the bases, by exponent.
    powers: Vec<Fingerprint>,
    /// The fingerprints of all prefixes of all lists that were read.
    beginnings: FxHashSet<Fingerprint>,
    /// Caches the results of [`Collections::grows_into`].
    growth: FxHashMap<(u32, u32), bool>,
}

impl Collections {
    pub(super) fn new(is_set: bool) -> Self {
        Collections {
            is_set,
            contents: IndexMap::default(),
            powers: vec![Fingerprint([1, 1])],
            beginnings: FxHashSet::default(),
            growth: FxHashMap::default(),
        }
    }

    /// Returns the number of a content. Stores the content if it is new.
    fn intern(&mut self, content: Content) -> u32 {
        let length = match &content.elements {
            Elements::InOrder(elements) => elements.len(),
            Elements::Unordered(elements) => elements.len(),
        };
        // A read with a duplicate element gets an impossible length, so that it matches no real set.
        let length = content.twice.map_or(length, |_| usize::MAX);
        let known = self.contents.entry((length, content.print));
        let number = known.index() as u32;
        known.or_insert(content);
        number
    }

    /// Stores the initial content or a content that was read, and returns its number.
    pub(super) fn read(&mut self, elements: impl IntoIterator<Item = Element>) -> u32 {
        let mut print = Fingerprint::default();
        let mut twice = None;
        let elements = if self.is_set {
            let mut all = OrdSet::new();
            for element in elements {
                if all.insert(element).is_some() {
                    twice = Some(element);
                } else {
                    print = print.plus(element);
                }
            }
            Elements::Unordered(all)
        } else {
            let mut all = Vector::new();
            self.beginnings.insert(print);
            for element in elements {
                all.push_back(element);
                print = print.followed_by(element);
                self.beginnings.insert(print);
            }
            Elements::InOrder(all)
        };
        self.intern(Content {
            elements,
            print,
            made_from: None,
            twice,
        })
    }

    pub(super) fn add(&mut self, content: u32, element: Element) -> u32 {
        let before = &self.contents[content as usize];
        let (elements, print) = match &before.elements {
            Elements::Unordered(elements) if elements.contains(&element) => return content,
            Elements::Unordered(elements) => (
                Elements::Unordered(elements.update(element)),
                before.print.plus(element),
            ),
            Elements::InOrder(elements) => {
                let mut after = elements.clone();
                after.push_back(element);
                (Elements::InOrder(after), before.print.followed_by(element))
            }
        };
        self.intern(Content {
            elements,
            print,
            made_from: Some((content, element)),
            twice: None,
        })
    }

    pub(super) fn first(&self, content: u32) -> Option<Element> {
        match &self.contents[content as usize].elements {
            Elements::InOrder(elements) => elements.front().copied(),
            Elements::Unordered(_) => None,
        }
    }

    pub(super) fn remove_first(&mut self, content: u32) -> u32 {
        let before = &self.contents[content as usize];
        let Elements::InOrder(elements) = &before.elements else {
            return content;
        };
        let mut after = elements.clone();
        let Some(first) = after.pop_front() else {
            return content;
        };
        let print = before.print;
        while self.powers.len() <= after.len() {
            let last = self.powers[self.powers.len() - 1];
            self.powers.push(last.with(BASES, multiply));
        }
        let of_first = self.powers[after.len()].with(hashes(first), multiply);
        let print = print.with(of_first.0, |sum, part| (sum + PRIME - part) % PRIME);
        self.intern(Content {
            elements: Elements::InOrder(after),
            print,
            made_from: None,
            twice: None,
        })
    }

    /// Whether `content` is a prefix of some list that was read.
    pub(super) fn is_prefix_of_read(&self, content: u32) -> bool {
        let print = self.contents[content as usize].print;
        self.beginnings.contains(&print)
    }

    /// Whether adding elements to `content` can produce the content `read`.
    pub(super) fn grows_into(&mut self, content: u32, read: u32) -> bool {
        // Go back through `made_from` to a content with a known result. Then check only the elements added since.
        let mut later = Vec::new();
        let mut at = content;
        let mut grows = loop {
            if let Some(known) = self.growth.get(&(at, read)) {
                break *known;
            }
            match self.contents[at as usize].made_from {
                Some((before, element)) => {
                    later.push((at, element));
                    at = before;
                }
                None => break self.is_subset_or_prefix(at, read),
            }
        };
        while let Some((after, element)) = later.pop() {
            grows = grows
                && match &self.contents[read as usize].elements {
                    Elements::Unordered(elements) => elements.contains(&element),
                    Elements::InOrder(elements) => {
                        elements.get(self.len(after) - 1) == Some(&element)
                    }
                };
        }
        self.growth.insert((content, read), grows);
        grows
    }

    fn is_subset_or_prefix(&self, content: u32, read: u32) -> bool {
        let [content, read] =
            [content, read].map(|content| &self.contents[content as usize].elements);
        match (content, read) {
            (Elements::Unordered(content), Elements::Unordered(read)) => content.is_subset(read),
            (Elements::InOrder(content), Elements::InOrder(read)) => {
                content.len() <= read.len()
                    && content.iter().zip(read).all(|(one, other)| one == other)
            }
            _ => false,
        }
    }

    pub(super) fn len(&self, content: u32) -> usize {
        match &self.contents[content as usize].elements {
            Elements::InOrder(elements) => elements.len(),
            Elements::Unordered(elements) => elements.len(),
        }
    }

    /// The elements of a content. For a set, their order has no meaning.
    pub(super) fn elements(
        &self,
        content: u32,
    ) -> Box<dyn DoubleEndedIterator<Item = Element> + '_> {
        match &self.contents[content as usize].elements {
            Elements::InOrder(elements) => Box::new(elements.iter().copied()),
            Elements::Unordered(elements) => Box::new(elements.iter().copied()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn intern_gives_equal_contents_one_number() {
        let mut lists = Collections::new(false);
        let [empty, read] = [vec![], vec![2, 3, 2]].map(|elements| lists.read(elements));
        let mut queue = empty;
        for element in [1, 2, 3, 2] {
            queue = lists.add(queue, element);
        }
        assert_ne!(queue, read);
        assert_eq!(lists.first(queue), Some(1));
        assert_eq!(lists.remove_first(queue), read);
        let mut sets = Collections::new(true);
        let [empty, read] = [vec![], vec![3, 1]].map(|elements| sets.read(elements));
        let one = sets.add(empty, 1);
        assert_eq!(sets.add(one, 1), one);
        assert_eq!(sets.add(one, 3), read);
        assert_ne!(sets.read([3, 1, 3]), read, "no set has an element twice");
    }

    #[test]
    fn grows_into_accepts_a_read_with_all_elements() {
        for is_set in [true, false] {
            let mut all = Collections::new(is_set);
            let [empty, read] = [vec![], vec![1, 2, 3]].map(|elements| all.read(elements));
            let one = all.add(empty, 1);
            let right = all.add(one, 2);
            let later = all.add(one, 3);
            let wrong = all.add(right, 4);
            let grown = [empty, right, later, wrong].map(|content| all.grows_into(content, read));
            assert_eq!(grown, [true, true, is_set, false]);
        }
    }
}
