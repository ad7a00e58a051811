//! The workloads on JSON documents and Bloom filters, which the peers have only as modules.

use super::{Workload, timed};

pub const DOCUMENTS: &[Workload] = &[
    timed("json.get", "JSON.GET <key>"),
    timed("json.get path", "JSON.GET <key> $.list[<index>]"),
    timed("json.mget", "JSON.MGET <key> <any-key> $.text"),
    timed("json.type", "JSON.TYPE <key> $.list"),
    timed("json.strlen", "JSON.STRLEN <key> $.text"),
    timed("json.arrlen", "JSON.ARRLEN <key> $.list"),
    timed("json.arrindex", r#"JSON.ARRINDEX <key> $.list "<last-member>""#),
    timed("json.objkeys", "JSON.OBJKEYS <key> $"),
    timed("json.objlen", "JSON.OBJLEN <key> $"),
    timed("json.resp", "JSON.RESP <key>"),
    timed("json.debug memory", "JSON.DEBUG MEMORY <key>"),
    timed("json.set", r#"JSON.SET <key> $.text "<value>""#),
    timed("json.mset", r#"JSON.MSET <key> $.text "<value>" <any-key> $.text "<value>""#),
    timed("json.merge", r#"JSON.MERGE <key> $ {"text":"<value>"}"#),
    timed("json.numincrby", "JSON.NUMINCRBY <key> $.count 7"),
    timed("json.nummultby", "JSON.NUMMULTBY <key> $.count -1"),
    timed("json.toggle", "JSON.TOGGLE <key> $.flag"),
    timed("json.strappend", r#"JSON.STRAPPEND <key> $.text "__random__" ; JSON.SET <key> $.text "<value>""#),
    timed("json.clear", "JSON.SET <key> $.tags [1,2,3] ; JSON.CLEAR <key> $.tags"),
    timed("json.del", r#"JSON.SET <key> $.extra "<value>" ; JSON.DEL <key> $.extra"#),
    timed("json.forget", r#"JSON.SET <key> $.extra "<value>" ; JSON.FORGET <key> $.extra"#),
    // The following workloads replace the elements.
    timed("json.arrappend", r#"JSON.ARRAPPEND <key> $.list "<value>" ; JSON.ARRPOP <key> $.list"#),
    timed("json.arrinsert", r#"JSON.ARRINSERT <key> $.list <index> "<value>" ; JSON.ARRPOP <key> $.list"#),
    timed("json.arrpop", r#"JSON.ARRAPPEND <key> $.list "<value>" ; JSON.ARRPOP <key> $.list 0"#),
    timed(
        "json.arrtrim",
        r#"JSON.ARRINSERT <key> $.list 0 "<value>" ; JSON.ARRTRIM <key> $.list 0 <size-1>"#,
    ),
];

pub const FILTERS: &[Workload] = &[
    timed("bf.exists", "BF.EXISTS <key> <member>"),
    timed("bf.mexists", "BF.MEXISTS <key> <members>"),
    timed("bf.card", "BF.CARD <key>"),
    timed("bf.info", "BF.INFO <key>"),
    timed("bf.add known", "BF.ADD <key> <member>"),
    // A filter cannot forget an item, so new items go to a temporary filter.
    timed("bf.add new", "BF.RESERVE <out> 0.001 <size> ; BF.ADD <out> <member> ; DEL <out>").serial(),
    timed("bf.madd", "BF.RESERVE <out> 0.001 <size> ; BF.MADD <out> <members> ; DEL <out>").serial(),
    timed("bf.insert", "BF.INSERT <out> CAPACITY <size> ITEMS <members> ; DEL <out>"),
    timed("bf.reserve", "BF.RESERVE <out> 0.001 <size> ; DEL <out>").serial(),
];
