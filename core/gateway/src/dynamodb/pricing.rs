//! Settings that decide only prices and reserved capacity on AWS. They have no effect here.
//!
//! They are stored and reported, because tools such as OpenTofu compare them with what they have asked for.

use serde::{Deserialize, Serialize};
use serde_json::{Value as Json, json};

/// The warm throughput of a new on-demand table on AWS.
const WARM_READ_UNITS: u64 = 12_000;
const WARM_WRITE_UNITS: u64 = 4_000;

/// Those of a table or a global index.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Pricing {
    pub class: Option<TableClass>,
    pub warm: Option<Warm>,
    pub on_demand: Option<OnDemand>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub enum TableClass {
    Standard,
    StandardInfrequentAccess,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "PascalCase")]
pub struct Warm {
    read_units_per_second: Option<u64>,
    write_units_per_second: Option<u64>,
}

/// -1 removes a maximum.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "PascalCase")]
pub struct OnDemand {
    #[serde(skip_serializing_if = "Option::is_none")]
    max_read_request_units: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    max_write_request_units: Option<i64>,
}

impl Pricing {
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }

    /// Applies the settings that a request names, and keeps the others.
    pub fn with(self, change: Self) -> Self {
        let [old, new] = [self.warm, change.warm].map(Option::unwrap_or_default);
        let warm = Warm {
            read_units_per_second: new.read_units_per_second.or(old.read_units_per_second),
            write_units_per_second: new.write_units_per_second.or(old.write_units_per_second),
        };
        let [old, new] = [self.on_demand, change.on_demand].map(Option::unwrap_or_default);
        let maximum = |new: Option<i64>, old| new.or(old).filter(|&units| units > 0);
        let on_demand = OnDemand {
            max_read_request_units: maximum(new.max_read_request_units, old.max_read_request_units),
            max_write_request_units: maximum(new.max_write_request_units, old.max_write_request_units),
        };
        Self {
            class: change.class.or(self.class).filter(|&class| class != TableClass::Standard),
            warm: Some(warm).filter(|&warm| warm != Warm::default()),
            on_demand: Some(on_demand).filter(|&on_demand| on_demand != OnDemand::default()),
        }
    }

    /// Adds them to the description of a table or an index.
    pub fn describe(&self, json: &mut Json) {
        let warm = self.warm.unwrap_or_default();
        json["WarmThroughput"] = json!({
            "ReadUnitsPerSecond": warm.read_units_per_second.unwrap_or(WARM_READ_UNITS),
            "WriteUnitsPerSecond": warm.write_units_per_second.unwrap_or(WARM_WRITE_UNITS),
            "Status": "ACTIVE",
        });
        if let Some(on_demand) = self.on_demand {
            json["OnDemandThroughput"] = json!(on_demand);
        }
        if let Some(class) = self.class {
            json["TableClassSummary"] = json!({ "TableClass": class });
        }
    }
}
