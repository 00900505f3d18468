//! The routes about pools.

use peerage_api::ErrorCode;
use peerage_api::access::pools::{
    AddPool, AddPoolGuest, GetPool, ListPools, Pool, Quota, RemovePool, RemovePoolGuest, SetPool,
};
use peerage_api::guests::Guest;
use serde_json::{Value, json};

use crate::call::{Call, Data, reply, type_name, without_nulls};
use crate::error::{Error, Result, unless_forbidden};
use crate::resources::GuestRow;

fn pool_row(pool: &Pool) -> Value {
    without_nulls(json!({"poolid": pool.name, "comment": pool.comment}))
}

async fn pool_with_members(call: &mut Call) -> Result<Value> {
    let name: String = call.params.require("poolid")?;
    let kind = call.params.text("type");
    let pool = match call.agent.serve_authorized(&call.caller, GetPool { pool: name.clone() }).await
    {
        Err(error) if error.code == ErrorCode::NotFound => {
            return Err(Error::missing(format!("pool '{name:.80}'")));
        }
        pool => pool?,
    };
    let mut guests = unless_forbidden(call.guests().await)?;
    guests.retain(|numbered| {
        numbered.pool.as_ref() == Some(&pool.name)
            && kind.as_deref().is_none_or(|kind| kind == type_name(numbered.guest.kind))
    });
    let mut row = pool_row(&pool);
    row["members"] =
        json!(Vec::from_iter(guests.iter().map(|guest| GuestRow::new(guest, call.agent.now_ms()))));
    Ok(row)
}

pub(crate) async fn list(mut call: Call) -> Result<Data> {
    if call.params.0.contains_key("poolid") {
        return reply([pool_with_members(&mut call).await?]);
    }
    reply(Vec::from_iter(call.list(ListPools {}).await?.iter().map(pool_row)))
}

pub(crate) async fn show(mut call: Call) -> Result<Data> {
    reply(pool_with_members(&mut call).await?)
}

pub(crate) async fn create(mut call: Call) -> Result<Data> {
    let request = AddPool {
        name: call.params.require("poolid")?,
        comment: call.params.text("comment"),
        quota: Quota::default(),
    };
    call.run(request).await?;
    call.agent.catch_up(&[]).await;
    reply(())
}

pub(crate) async fn change(mut call: Call) -> Result<Data> {
    let pool: String = call.params.require("poolid")?;
    if call.params.text("storage").is_some() {
        return Err(Error::at("storage", "the pools of peerage hold only guests"));
    }
    let removes = call.params.flag("delete")?;
    let allow_move = call.params.flag("allow-move")?;
    let mut guests = Vec::new();
    for vmid in call.params.list("vms") {
        guests.push(call.guest_with_vmid("vms", &vmid).await?.guest);
    }

    if let Some(comment) = call.params.0.remove("comment") {
        call.run(SetPool {
            pool: pool.clone(),
            name: None,
            comment: Some(comment),
            quota: Quota::default(),
        })
        .await?;
    }
    for Guest { node_id: node, engine, key, .. } in guests {
        let pool = pool.clone();
        if removes {
            call.run(RemovePoolGuest { pool, node, engine, key }).await?;
        } else {
            call.run(AddPoolGuest { pool, node, engine, key, allow_move }).await?;
        }
    }
    call.agent.catch_up(&[]).await;
    reply(())
}

pub(crate) async fn remove(mut call: Call) -> Result<Data> {
    let request = RemovePool { pool: call.params.require("poolid")? };
    call.run(request).await?;
    call.agent.catch_up(&[]).await;
    reply(())
}
