//! SORT with STORE of any size, in a command that [spills](Tx::spill). Its patterns read no keys.

use super::{End, List, Pattern, Sequence, SortStore, Weighted, open, outputs};
use crate::command::operation::sorted_set::ordinal;
use crate::command::tx::{Done, Sorter, Tx};

/// Bytes that sort like a weighted element. `index` tells equal elements apart.
fn name(Weighted { number, element, .. }: &Weighted, index: u64) -> Vec<u8> {
    let mut name = ordinal(*number).to_be_bytes().to_vec();
    for &byte in element {
        name.push(byte);
        name.extend((byte == 0).then_some(1));
    }
    name.extend([0, 0].into_iter().chain(index.to_be_bytes()));
    name
}

fn element_of(name: &[u8]) -> Vec<u8> {
    let escaped = &name[size_of::<u64>()..name.len() - 2 - size_of::<u64>()];
    (0..escaped.len()).filter(|&at| at == 0 || escaped[at - 1] != 0).map(|at| escaped[at]).collect()
}

async fn push(tx: &mut Tx, list: &mut List<'_>, gets: Sequence<'_, Pattern<'_>>, element: &[u8]) -> Done {
    for pattern in outputs(gets) {
        let value = pattern.look_up(tx, element).await?.unwrap_or_default();
        list.push(tx, End::Right, &value).await?;
        tx.spill_if_due().await?;
    }
    Ok(())
}

pub(super) async fn build<'k>(
    tx: &mut Tx,
    SortStore { key, mut order, gets, target }: SortStore<'k>,
) -> Done<List<'k>> {
    let (mut set, mut list, mut sorter) = (None, List::new(target, None), Sorter::new(tx, target));
    let (mut elements, window) = open(tx, key, &mut order, true, &mut set).await?;
    for index in 0.. {
        let Some(element) = elements.next(tx).await? else { break };
        if order.sorts {
            let weighted = Weighted::new(tx, &order, element).await?;
            sorter.push(tx, name(&weighted, index), Vec::new()).await?;
        } else {
            push(tx, &mut list, gets, &element).await?;
        }
    }
    let mut sorted = sorter.finish(tx, order.is_descending)?;
    for index in 0..window.end {
        match sorted.next(tx).await? {
            Some((name, _)) if index >= window.start => push(tx, &mut list, gets, &element_of(&name)).await?,
            Some(_) => tx.spill_if_due().await?,
            None => break,
        }
    }
    Ok(list)
}
