//! Reads the chain's records and follows its head.

mod append;
mod audit;

use std::sync::Arc;

pub use self::append::Appended;
use crate::error::Error;
use crate::key::Key;
use crate::names;
use crate::objects::Objects;
use crate::record::{Base, Body, Links, Point, Record};
use crate::store::{Created, Store};

/// How many damaged records in a row a reader steps over.
const DAMAGED_MAX: usize = 64;

/// An archive. It keeps no state, so clones can be used at the same time.
#[derive(Clone, Debug)]
pub struct Chain {
    pub(crate) objects: Objects,
}

/// The end of the chain, as last seen. The default is that of an empty archive.
#[derive(Clone, Debug, Default)]
pub struct Head {
    record: Option<Arc<Record>>,
    point: Option<Arc<Record>>,
    base: Option<Arc<Record>>,
    damage: Option<Error>,
}

/// The newest record that a reader had to step over, and why.
pub(crate) type Skipped = Option<(u64, Error)>;

impl Head {
    /// 0 if the archive is empty.
    pub fn number(&self) -> u64 {
        self.record().map_or(0, |record| record.number)
    }

    pub fn record(&self) -> Option<&Record> {
        self.record.as_deref()
    }

    /// The only cluster that may append.
    pub fn owner(&self) -> Option<u64> {
        self.record().map(|record| record.cluster)
    }

    /// Whether the owner has handed over, and not resumed.
    pub fn handed_over(&self) -> bool {
        self.links().handed_over
    }

    /// The newest point, which may be of an earlier owner.
    pub fn point(&self) -> Option<(&Record, &Point)> {
        let record = self.point.as_deref()?;
        Some((record, record.point()?))
    }

    /// The newest base, which may be of an earlier owner. `None` also if it or the newest point is lost.
    pub fn base(&self) -> Option<(&Record, &Base)> {
        let record = self.base.as_deref()?;
        Some((record, record.base()?))
    }

    /// Set if the newest record is damaged. [`Self::record`] is then a placeholder, and there is no point or
    /// base to continue.
    pub fn damage(&self) -> Option<&Error> {
        self.damage.as_ref()
    }

    pub(crate) fn links(&self) -> Links {
        self.record().map(Record::links).unwrap_or_default()
    }

    fn push(&mut self, record: Record) {
        let record = Arc::new(record);
        match record.body {
            Body::Point(_) => self.point = Some(Arc::clone(&record)),
            Body::Base(_) => self.base = Some(Arc::clone(&record)),
            _ => {}
        }
        (self.record, self.damage) = (Some(record), None);
    }
}

impl Chain {
    pub fn new(store: Arc<dyn Store>, key: Option<Key>) -> Self {
        let objects = Objects::new(store, key);
        Self { objects }
    }

    pub async fn head(&self) -> Result<Head, Error> {
        let mut head = Head::default();
        self.refresh(&mut head).await?;
        Ok(head)
    }

    /// Moves `head` to the end of the chain, and returns whether it changed. If not, this took one request.
    pub async fn refresh(&self, head: &mut Head) -> Result<bool, Error> {
        // Asking for the next number would not do: retention may have deleted it.
        let Some(&number) = self.numbers_below(None, 1).await?.first() else {
            return Ok(std::mem::take(head).number() != 0);
        };
        if number == head.number() && head.damage.is_none() {
            return Ok(false);
        }
        let record = match self.read(number).await {
            Err(Error::Damaged { .. }) if number == head.number() => return Ok(false),
            Err(damage @ Error::Damaged { .. }) => {
                *head = self.damaged_head(number, damage).await?;
                return Ok(true);
            }
            result => result?,
        };
        if head.number() + 1 == number && record.before.id == head.links().id {
            head.push(record);
            return Ok(true);
        }
        let mut fresh = Head::default();
        if record.point().is_none() {
            fresh.point = self.read_linked(record.before.point).await?;
        }
        // Without its newest point a series cannot go on, so its writer has to start with a new base.
        let is_lost = record.point().is_none() && record.before.point.is_some() && fresh.point.is_none();
        if record.base().is_none() && !is_lost {
            fresh.base = self.read_linked(record.before.base).await?;
        }
        fresh.push(record);
        *head = fresh;
        Ok(true)
    }

    /// A head with the owner and links of the last readable record, so that the next record links past the
    /// damaged one.
    async fn damaged_head(&self, number: u64, damage: Error) -> Result<Head, Error> {
        let Some(readable) = self.at_or_before(number, &mut None).await? else {
            return Err(damage);
        };
        let before = readable.links();
        let placeholder = Record {
            number,
            body: if before.handed_over {
                Body::HandOver
            } else {
                Body::Resume
            },
            before,
            ..readable
        };
        Ok(Head {
            record: Some(Arc::new(placeholder)),
            damage: Some(damage),
            ..Head::default()
        })
    }

    pub async fn record(&self, number: u64) -> Result<Option<Record>, Error> {
        match self.read(number).await {
            Err(Error::Missing { .. }) => Ok(None),
            result => result.map(Some),
        }
    }

    /// The promotion that superseded `cluster`, however many have followed it.
    pub async fn promotion_ending(&self, head: &Head, cluster: u64) -> Result<Option<Record>, Error> {
        let mut promotions = self.promotions(head).await?.into_iter();
        Ok(promotions.find(|record| record.body == Body::Promotion { ends: cluster }))
    }

    /// Checks that the store rejects a second write of one name. It writes, so check the owner first.
    pub async fn probe(&self) -> Result<(), Error> {
        for _ in 0..2 {
            if self.objects.create(names::PROBE, Vec::new()).await? == Created::Exists {
                return Ok(());
            }
        }
        Err(Error::Unsupported)
    }

    pub(crate) async fn read(&self, number: u64) -> Result<Record, Error> {
        Record::decode(number, &self.objects.get(&names::record(number)).await?)
    }

    async fn read_linked(&self, link: Option<u64>) -> Result<Option<Arc<Record>>, Error> {
        let Some(number) = link else { return Ok(None) };
        match self.read(number).await {
            Err(Error::Missing { .. } | Error::Damaged { .. }) => Ok(None),
            result => result.map(|record| Some(Arc::new(record))),
        }
    }

    /// The numbers of up to `limit` records, newest first.
    pub(crate) async fn numbers_below(&self, end: Option<u64>, limit: usize) -> Result<Vec<u64>, Error> {
        let (mut after, mut numbers) = (end.map(names::record).unwrap_or_default(), Vec::new());
        // Tools leave other names in buckets, such as markers of folders.
        for page in [limit, 1000] {
            let mut listed = self.objects.list(names::CHAIN, &after, page).await?;
            numbers.extend(listed.iter().filter_map(|name| names::record_number(name)));
            if listed.len() < page || numbers.len() >= limit {
                numbers.truncate(limit);
                return Ok(numbers);
            }
            after = listed.pop().unwrap_or_default();
        }
        let message = "archive.url holds objects of something else: give the archive its own prefix";
        Err(Error::Settings(message.to_owned()))
    }

    /// The newest readable record up to `number`. Damage must not hide the points before it.
    pub(crate) async fn at_or_before(
        &self,
        number: u64,
        skipped: &mut Skipped,
    ) -> Result<Option<Record>, Error> {
        let mut next = Some(number);
        for _ in 0..DAMAGED_MAX {
            let Some(number) = next else { return Ok(None) };
            match self.read(number).await {
                Err(Error::Missing { .. }) => {}
                Err(error @ Error::Damaged { .. }) => {
                    if skipped.as_ref().is_none_or(|(newest, _)| *newest < number) {
                        *skipped = Some((number, error));
                    }
                }
                result => return result.map(Some),
            }
            next = self.numbers_below(Some(number), 1).await?.pop();
        }
        Err(Error::damaged(
            &names::record(number),
            "so are the records before it",
        ))
    }

    /// The newest readable record of one kind, starting at a link to that kind.
    pub(crate) async fn follow(
        &self,
        mut link: Option<u64>,
        kind: fn(Links) -> Option<u64>,
        skipped: &mut Skipped,
    ) -> Result<Option<Record>, Error> {
        while let Some(number) = link {
            let Some(record) = self.at_or_before(number, skipped).await? else {
                break;
            };
            link = kind(record.links());
            if link == Some(record.number) {
                return Ok(Some(record));
            }
        }
        Ok(None)
    }

    /// Newest first.
    pub(crate) async fn promotions(&self, head: &Head) -> Result<Vec<Record>, Error> {
        let (mut link, mut promotions, mut skipped) = (head.links().promotion, Vec::new(), None);
        while let Some(record) = self.follow(link, |links| links.promotion, &mut skipped).await? {
            link = record.before.promotion;
            promotions.push(record);
        }
        skipped.map_or(Ok(promotions), |(_, error)| Err(error))
    }
}
