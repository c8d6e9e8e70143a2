//! Compiles a Protobuf schema. Imports come from its references or are bundled: no file is read.

use std::collections::BTreeMap;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use prost_reflect::prost::Message as _;
use prost_reflect::prost_types::{
    DescriptorProto, EnumDescriptorProto, FileDescriptorProto, UninterpretedOption,
};
use prost_reflect::{DescriptorPool, Kind, MessageDescriptor};

use super::direct::Layouts;
use super::{Protobuf, bundled};
use crate::error::{Result, ensure};
use crate::schema::Source;

const ROOT: &str = "fencepost/root.proto";

pub(super) fn compile(sources: &[Source]) -> Result<Protobuf> {
    let (root, references) = sources.split_last().ok_or("it is empty")?;
    // It has the well-known types.
    let mut pool = DescriptorPool::global();
    for it in references {
        add(&mut pool, &it.name, parse(&it.document.schema)?)?;
    }
    let file = parse(&root.document.schema)?;
    let (declared, is_text) = (file.message_type.clone(), file.source_code_info.is_some());
    add(&mut pool, ROOT, file)?;
    let file = pool.get_file_by_name(ROOT).ok_or("it is empty")?;
    // The pool accepts a map that would make its decoder panic.
    for entry in pool.all_messages().filter(MessageDescriptor::is_map_entry) {
        let [key, value] = [1, 2].map(|n| {
            entry
                .get_field(n)
                .filter(|it| !it.is_list() && !it.is_map())
        });
        let is_key = |it| {
            !matches!(
                it,
                Kind::Double | Kind::Float | Kind::Bytes | Kind::Message(_) | Kind::Enum(_)
            )
        };
        ensure(
            key.is_some_and(|it| is_key(it.kind())) && value.is_some(),
            "a map is invalid",
        )?;
    }
    let mut messages = BTreeMap::new();
    index(
        &mut messages,
        &[],
        &declared,
        file.messages().collect(),
        is_text,
    );
    Ok(Protobuf {
        layouts: Layouts::new(&pool),
        pool,
        messages,
    })
}

/// Numbers the messages as the schema lists them. Text does not list the entry types of its maps.
fn index(
    all: &mut BTreeMap<Vec<usize>, MessageDescriptor>,
    parent: &[usize],
    declared: &[DescriptorProto],
    compiled: Vec<MessageDescriptor>,
    is_text: bool,
) {
    let is_implied =
        |it: &DescriptorProto| is_text && it.options.iter().any(|it| it.map_entry == Some(true));
    let listed = declared.iter().zip(compiled).filter(|it| !is_implied(it.0));
    for (n, (declared, message)) in listed.enumerate() {
        let path = [parent, &[n]].concat();
        index(
            all,
            &path,
            &declared.nested_type,
            message.child_messages().collect(),
            is_text,
        );
        if !message.is_map_entry() {
            all.insert(path, message);
        }
    }
}

/// Parses text, or the descriptor in Base64 that Python registers.
fn parse(schema: &str) -> Result<FileDescriptorProto> {
    Ok(match BASE64_STANDARD.decode(schema) {
        Ok(bytes) => FileDescriptorProto {
            source_code_info: None,
            ..FileDescriptorProto::decode(&bytes[..])?
        },
        Err(_) => protox_parse::parse(ROOT, schema)?,
    })
}

fn add(pool: &mut DescriptorPool, name: &str, mut file: FileDescriptorProto) -> Result {
    if pool.get_file_by_name(name).is_some() {
        return Ok(());
    }
    ensure(
        ["", "proto2", "proto3"].contains(&file.syntax()),
        "editions are not supported",
    )?;
    ensure(
        file.package().len() <= 1_000,
        "the package exceeds the limit of 1,000 bytes",
    )?;
    for import in &file.dependency {
        if pool.get_file_by_name(import).is_none() {
            // An unknown file counts as empty. Most only define options, which are dropped.
            add(
                pool,
                import,
                parse(&bundled::source(import).unwrap_or_default())?,
            )?;
        }
    }
    (file.name, file.options, file.source_code_info) = (Some(name.to_owned()), None, None);
    file.service.clear();
    file.extension
        .retain(|it| !it.extendee().contains("google.protobuf."));
    drop_options(&mut file.message_type, &mut file.enum_type);
    Ok(pool.add_file_descriptor_proto(file)?)
}

/// Keeps only the options that affect records. Others are often used without an import.
fn drop_options(messages: &mut [DescriptorProto], enums: &mut [EnumDescriptorProto]) {
    let is_needed = |it: &UninterpretedOption| {
        let needed = ["packed", "map_entry", "allow_alias"];
        matches!(&it.name[..], [it] if !it.is_extension && needed.contains(&&*it.name_part))
    };
    for it in enums {
        it.options
            .get_or_insert_default()
            .uninterpreted_option
            .retain(is_needed);
        it.value.iter_mut().for_each(|it| it.options = None);
    }
    for it in messages {
        it.options
            .get_or_insert_default()
            .uninterpreted_option
            .retain(is_needed);
        for options in it
            .field
            .iter_mut()
            .chain(&mut it.extension)
            .flat_map(|it| &mut it.options)
        {
            options.uninterpreted_option.retain(is_needed);
        }
        it.oneof_decl.iter_mut().for_each(|it| it.options = None);
        it.extension_range
            .iter_mut()
            .for_each(|it| it.options = None);
        drop_options(&mut it.nested_type, &mut it.enum_type);
    }
}
