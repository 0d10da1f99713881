//! Formats API responses like etcdctl's `json` and `fields` output (etcd 3.5,
//! `etcdctl/ctlv3/command/printer*.go`).

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use k3sup_rs_store::rpc::pb::etcdserverpb::{
    AlarmMember, AlarmResponse, DeleteRangeResponse, LeaseGrantResponse, LeaseKeepAliveResponse,
    LeaseLeasesResponse, LeaseRevokeResponse, LeaseTimeToLiveResponse, Member, MemberAddResponse,
    MemberListResponse, MemberPromoteResponse, MemberRemoveResponse, MemberUpdateResponse,
    PutResponse, RangeResponse, ResponseHeader, WatchResponse,
};
use k3sup_rs_store::rpc::pb::mvccpb::{Event, KeyValue};
use serde_json::{Value as Json, json};

use super::printer::{Fields, PrintableResponse, Table};

/// Returns the header as JSON, omitting zero values as Go does.
pub(super) fn header(header: Option<&ResponseHeader>) -> Json {
    let header = header.copied().unwrap_or_default();
    omit_empty(json!({
        "cluster_id": header.cluster_id,
        "member_id": header.member_id,
        "revision": header.revision,
        "raft_term": header.raft_term,
    }))
}

fn pair(pair: &KeyValue) -> Json {
    omit_empty(json!({
        "key": STANDARD.encode(&pair.key),
        "create_revision": pair.create_revision,
        "mod_revision": pair.mod_revision,
        "version": pair.version,
        "value": STANDARD.encode(&pair.value),
        "lease": pair.lease,
    }))
}

/// Removes the fields that are zero, false or empty.
pub(super) fn omit_empty(value: Json) -> Json {
    let Json::Object(mut fields) = value else { return value };
    fields.retain(|_, value| match value {
        Json::Null => false,
        Json::Bool(value) => *value,
        Json::Number(number) => number.as_f64() != Some(0.0),
        Json::String(text) => !text.is_empty(),
        Json::Array(items) => !items.is_empty(),
        Json::Object(_) => true,
    });
    Json::Object(fields)
}

/// Merges the header's fields with `extra_fields`, as Go serializes an embedded struct.
fn with_header(response_header: Option<&ResponseHeader>, extra_fields: Json) -> Json {
    let mut value = header(response_header);
    if let (Some(fields), Json::Object(extra_fields)) = (value.as_object_mut(), extra_fields) {
        fields.extend(extra_fields);
    }
    value
}

/// Implements `message` for a response that is a protobuf message.
macro_rules! encoded {
    () => {
        fn message(&self) -> Option<Vec<u8>> {
            Some(prost::Message::encode_to_vec(self))
        }
    };
}
pub(super) use encoded;

impl PrintableResponse for RangeResponse {
    fn json(&self) -> Json {
        let kvs: Vec<_> = self.kvs.iter().map(pair).collect();
        let header = header(self.header.as_ref());
        omit_empty(json!({ "header": header, "kvs": kvs, "more": self.more, "count": self.count }))
    }

    fn fields(&self, fields: &mut Fields) {
        fields.header(self.header.as_ref());
        self.kvs.iter().for_each(|pair| fields.pair("", pair));
        fields.plain("More", self.more);
        fields.plain("Count", self.count);
    }

    encoded!();
}

impl PrintableResponse for PutResponse {
    fn json(&self) -> Json {
        let previous = self.prev_kv.as_ref().map(pair);
        omit_empty(json!({ "header": header(self.header.as_ref()), "prev_kv": previous }))
    }

    fn fields(&self, fields: &mut Fields) {
        fields.header(self.header.as_ref());
        self.prev_kv.iter().for_each(|pair| fields.pair("Prev", pair));
    }

    encoded!();
}

impl PrintableResponse for DeleteRangeResponse {
    fn json(&self) -> Json {
        let previous: Vec<_> = self.prev_kvs.iter().map(pair).collect();
        let header = header(self.header.as_ref());
        omit_empty(json!({ "header": header, "deleted": self.deleted, "prev_kvs": previous }))
    }

    fn fields(&self, fields: &mut Fields) {
        fields.header(self.header.as_ref());
        fields.plain("Deleted", self.deleted);
        self.prev_kvs.iter().for_each(|pair| fields.pair("Prev", pair));
    }

    encoded!();
}

/// Returns the API's name for the event type.
pub(super) fn event_type_name(event: &Event) -> &'static str {
    event.r#type().as_str_name()
}

impl PrintableResponse for WatchResponse {
    fn json(&self) -> Json {
        let event = |event: &Event| {
            omit_empty(json!({
                "type": event.r#type,
                "kv": event.kv.as_ref().map(pair),
                "prev_kv": event.prev_kv.as_ref().map(pair),
            }))
        };
        let events: Vec<_> = self.events.iter().map(event).collect();
        json!({ "Header": header(self.header.as_ref()), "Events": events,
            "CompactRevision": 0, "Canceled": false, "Created": false })
    }

    fn fields(&self, fields: &mut Fields) {
        fields.header(self.header.as_ref());
        for event in &self.events {
            fields.plain("Type", event_type_name(event));
            event.prev_kv.iter().for_each(|pair| fields.pair("Prev", pair));
            event.kv.iter().for_each(|pair| fields.pair("", pair));
        }
    }

    encoded!();
}

impl PrintableResponse for LeaseGrantResponse {
    fn json(&self) -> Json {
        let more = json!({ "ID": self.id, "TTL": self.ttl, "Error": self.error });
        with_header(self.header.as_ref(), more)
    }

    fn fields(&self, fields: &mut Fields) {
        fields.header(self.header.as_ref());
        fields.plain("ID", self.id);
        fields.plain("TTL", self.ttl);
    }

    encoded!();
}

impl PrintableResponse for LeaseKeepAliveResponse {
    fn json(&self) -> Json {
        with_header(self.header.as_ref(), json!({ "ID": self.id, "TTL": self.ttl }))
    }

    fn fields(&self, fields: &mut Fields) {
        fields.header(self.header.as_ref());
        fields.plain("ID", self.id);
        fields.plain("TTL", self.ttl);
    }

    encoded!();
}

impl PrintableResponse for LeaseTimeToLiveResponse {
    fn json(&self) -> Json {
        let keys: Vec<String> = self.keys.iter().map(|key| STANDARD.encode(key)).collect();
        let keys = if keys.is_empty() { json!(null) } else { json!(keys) };
        let more = json!({
            "id": self.id, "ttl": self.ttl, "granted-ttl": self.granted_ttl, "keys": keys,
        });
        with_header(self.header.as_ref(), more)
    }

    fn fields(&self, fields: &mut Fields) {
        fields.header(self.header.as_ref());
        fields.plain("ID", self.id);
        fields.plain("TTL", self.ttl);
        fields.plain("GrantedTTL", self.granted_ttl);
        self.keys.iter().for_each(|key| fields.quoted("Key", key));
    }

    encoded!();
}

impl PrintableResponse for LeaseLeasesResponse {
    fn json(&self) -> Json {
        let leases: Vec<_> = self.leases.iter().map(|lease| json!({ "id": lease.id })).collect();
        with_header(self.header.as_ref(), json!({ "leases": leases }))
    }

    fn fields(&self, fields: &mut Fields) {
        fields.header(self.header.as_ref());
        self.leases.iter().for_each(|lease| fields.plain("ID", lease.id));
    }

    encoded!();
}

impl PrintableResponse for LeaseRevokeResponse {
    fn json(&self) -> Json {
        json!({ "header": header(self.header.as_ref()) })
    }

    fn fields(&self, fields: &mut Fields) {
        fields.header(self.header.as_ref());
    }

    encoded!();
}

fn member(member: &Member) -> Json {
    omit_empty(json!({
        "ID": member.id,
        "name": member.name,
        "peerURLs": member.peer_ur_ls,
        "clientURLs": member.client_ur_ls,
        "isLearner": member.is_learner,
    }))
}

/// Returns the columns that `member list` prints for a member.
fn member_row(member: &Member) -> Vec<String> {
    let status = if member.name.is_empty() { "unstarted" } else { "started" };
    vec![
        format!("{:x}", member.id),
        status.to_owned(),
        member.name.clone(),
        member.peer_ur_ls.join(","),
        member.client_ur_ls.join(","),
        member.is_learner.to_string(),
    ]
}

impl PrintableResponse for MemberListResponse {
    fn json(&self) -> Json {
        let members: Vec<_> = self.members.iter().map(member).collect();
        json!({ "header": header(self.header.as_ref()), "members": members })
    }

    fn fields(&self, fields: &mut Fields) {
        fields.header(self.header.as_ref());
        for member in &self.members {
            fields.plain("ID", member.id);
            fields.quoted("Name", &member.name);
            member.peer_ur_ls.iter().for_each(|url| fields.quoted("PeerURL", url));
            member.client_ur_ls.iter().for_each(|url| fields.quoted("ClientURL", url));
            fields.plain("IsLearner", member.is_learner);
            fields.end();
        }
    }

    encoded!();

    fn table(&self) -> Option<Table> {
        let head = vec!["ID", "STATUS", "NAME", "PEER ADDRS", "CLIENT ADDRS", "IS LEARNER"];
        Some((head, self.members.iter().map(member_row).collect()))
    }
}

/// Implements `PrintableResponse` for the membership change responses, which share one format.
macro_rules! membership {
    ($($answer:ty),*) => {$(
        impl PrintableResponse for $answer {
            fn json(&self) -> Json {
                let members: Vec<_> = self.members.iter().map(member).collect();
                omit_empty(json!({ "header": header(self.header.as_ref()), "members": members }))
            }

            fn fields(&self, fields: &mut Fields) {
                fields.header(self.header.as_ref());
            }

            encoded!();
        }
    )*};
}

membership!(MemberRemoveResponse, MemberUpdateResponse, MemberPromoteResponse);

impl PrintableResponse for MemberAddResponse {
    fn json(&self) -> Json {
        let members: Vec<_> = self.members.iter().map(member).collect();
        let new_member = self.member.as_ref().map(member);
        let header = header(self.header.as_ref());
        omit_empty(json!({ "header": header, "member": new_member, "members": members }))
    }

    fn fields(&self, fields: &mut Fields) {
        fields.header(self.header.as_ref());
        self.member.iter().for_each(|member| fields.plain("ID", member.id));
    }

    encoded!();
}

impl PrintableResponse for AlarmResponse {
    fn json(&self) -> Json {
        let alarm =
            |alarm: &AlarmMember| json!({ "memberID": alarm.member_id, "alarm": alarm.alarm });
        let alarms: Vec<_> = self.alarms.iter().map(alarm).collect();
        omit_empty(json!({ "header": header(self.header.as_ref()), "alarms": alarms }))
    }

    fn fields(&self, fields: &mut Fields) {
        fields.header(self.header.as_ref());
        for alarm in &self.alarms {
            fields.plain("MemberID", alarm.member_id);
            fields.plain("AlarmType", alarm.alarm().as_str_name());
            fields.end();
        }
    }

    encoded!();
}
