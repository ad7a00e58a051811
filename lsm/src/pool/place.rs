//! The rows of a pool in key order: first the heads, then the elements of one object after another.

use super::Inner;
use super::key::{self, key_code, name_code};
use super::order::{Epochs, Spot};
use super::record::Ref;

/// The position of a row. It is valid until the next insertion or removal.
#[derive(Clone, Copy)]
pub(super) enum Place {
    Head(Spot),
    Element { object: Spot, id: u32, element: Spot },
}

fn either(found: Result<(Spot, u32), Spot>) -> Spot {
    found.map_or_else(|spot| spot, |(spot, _)| spot)
}

impl Inner {
    #[inline(always)]
    pub(super) fn seek_head(&self, key: &[u8]) -> Result<(Spot, u32), Spot> {
        self.head_order.find(key_code(key), |at| self.rows.record(Ref(at)).key().cmp(key))
    }

    #[inline(always)]
    pub(super) fn seek_element(&self, id: u32, name: &[u8]) -> Result<(Spot, u32), Spot> {
        self.objects.get(id).elements.find(name_code(name), |at| self.rows.record(Ref(at)).name().cmp(name))
    }

    pub(super) fn record_at(&self, place: Place) -> Ref {
        Ref(match place {
            Place::Head(spot) => self.head_order.item(spot),
            Place::Element { id, element, .. } => self.objects.get(id).elements.item(element),
        })
    }

    /// Prefetches the records that follow in the same leaf, at these distances.
    pub(super) fn prefetch_after(&self, place: Place, distances: std::ops::Range<usize>) {
        let items = match place {
            Place::Head(spot) => self.head_order.items(spot),
            Place::Element { id, element, .. } => self.objects.get(id).elements.items(element),
        };
        items.skip(distances.start).take(distances.len()).for_each(|at| self.rows.prefetch(Ref(at), false));
    }

    /// Replaces the content of `key` by the key of a row.
    pub(super) fn copy_key(&self, place: Place, key: &mut Vec<u8>) {
        let record = self.rows.record(self.record_at(place));
        key.clear();
        match place {
            Place::Head(_) => key.extend_from_slice(record.key()),
            Place::Element { id, .. } => {
                key.extend_from_slice(&self.objects.get(id).prefix);
                key.extend_from_slice(record.name());
            }
        }
    }

    /// The first row at or after `key`. With `epochs`, it skips most rows that none of them has written.
    pub(super) fn first_from(&self, key: &[u8], epochs: Option<Epochs>) -> Option<Place> {
        if !key::is_element(key) {
            return self.first_head_from(either(self.seek_head(key)), epochs);
        }
        let (prefix, name) = key::split(key);
        match self.objects.seek(prefix) {
            Ok((object, id)) => {
                self.first_element_from(object, id, either(self.seek_element(id, name)), epochs)
            }
            Err(object) => self.first_object_from(object, epochs),
        }
    }

    /// The same for the row after `place`.
    pub(super) fn next(&self, place: Place, epochs: Option<Epochs>) -> Option<Place> {
        match place {
            Place::Head(spot) => self.first_head_from(spot.after(), epochs),
            Place::Element { object, id, element } => {
                self.first_element_from(object, id, element.after(), epochs)
            }
        }
    }

    fn first_head_from(&self, spot: Spot, epochs: Option<Epochs>) -> Option<Place> {
        let head = self.head_order.first_from(spot, epochs).map(Place::Head);
        head.or_else(|| self.first_object_from(Spot::default(), epochs))
    }

    fn first_element_from(&self, object: Spot, id: u32, spot: Spot, epochs: Option<Epochs>) -> Option<Place> {
        let element = self.objects.get(id).elements.first_from(spot, epochs);
        let place = element.map(|element| Place::Element { object, id, element });
        place.or_else(|| self.first_object_from(object.after(), epochs))
    }

    fn first_object_from(&self, mut object: Spot, epochs: Option<Epochs>) -> Option<Place> {
        loop {
            object = self.objects.by_prefix.first_from(object, epochs)?;
            let id = self.objects.by_prefix.item(object);
            if let Some(element) = self.objects.get(id).elements.first_from(Spot::default(), epochs) {
                return Some(Place::Element { object, id, element });
            }
            object = object.after();
        }
    }

    /// The last row before `key`, or the last of all.
    pub(super) fn last_before(&self, key: Option<&[u8]>) -> Option<Place> {
        let Some(key) = key else { return self.last_object_before(None) };
        if !key::is_element(key) {
            return self.previous(Place::Head(either(self.seek_head(key))));
        }
        let (prefix, name) = key::split(key);
        match self.objects.seek(prefix) {
            Ok((object, id)) => {
                self.previous(Place::Element { object, id, element: either(self.seek_element(id, name)) })
            }
            Err(object) => self.last_object_before(Some(object)),
        }
    }

    pub(super) fn previous(&self, place: Place) -> Option<Place> {
        match place {
            Place::Head(spot) => self.head_order.last_before(Some(spot)).map(Place::Head),
            Place::Element { object, id, element } => {
                let element = self.objects.get(id).elements.last_before(Some(element));
                let place = element.map(|element| Place::Element { object, id, element });
                place.or_else(|| self.last_object_before(Some(object)))
            }
        }
    }

    fn last_object_before(&self, mut spot: Option<Spot>) -> Option<Place> {
        while let Some(object) = self.objects.by_prefix.last_before(spot) {
            let id = self.objects.by_prefix.item(object);
            if let Some(element) = self.objects.get(id).elements.last_before(None) {
                return Some(Place::Element { object, id, element });
            }
            spot = Some(object);
        }
        self.head_order.last_before(None).map(Place::Head)
    }
}

impl Place {
    pub const fn begins_leaf(self) -> bool {
        let (Self::Head(spot) | Self::Element { element: spot, .. }) = self;
        spot.begins_leaf()
    }
}
