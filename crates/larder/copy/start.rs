//! Finds the copy with which a server starts, and restores a drive from one.
//!
//! Settings that are new are tried at the bucket first, and the data directory stays as it is if they are
//! wrong. A start with the settings of the last one must not need the bucket.

use crate::config::StoreSettings;
use crate::config::copy::CopyConfig;
use crate::config::copy_record::{CopyRecord, DriveCopy, KEY_FILE, PastView};
use crate::config::key_file::read_key;
use crate::drive::open_drive::{log_parts, prepare_directory};
use crate::time;
use larder_core::{Error, ErrorKind, Result, hex};
use larder_drive::Clock;
use larder_store::log::copy::{self, Objects, Restore, Standby, has_copy};
use std::path::Path;

/// Returns the copy of the drive, if it has or gets one. The data directory remembers it from now on.
///
/// # Errors
/// `Invalid` for settings that are incomplete, or do not fit the drive; `Exists` if the place holds another
/// drive; `Denied` and `Unavailable` from the bucket, if the settings are new.
pub fn prepare(store: &StoreSettings, config: &CopyConfig) -> Result<Option<DriveCopy>> {
    let data = &store.data;
    let earlier = CopyRecord::read(data)?;
    let Some(url) = url(config, earlier.as_ref()) else { return Ok(None) };
    let known_key = known_key(data, config, earlier.as_ref())?;
    if known_key.is_none() && has_copy(data) {
        return Err(
            Error::invalid("the key of this drive's copy is missing").advise("name it with --copy-key")
        );
    }
    let record = record(url, known_key.unwrap_or_else(crate::random::array), config, earlier.as_ref())?;
    // A start that failed may have made the key, but has not shown it.
    let has_new_key =
        config.key.is_none() && (!has_copy(data) || earlier.as_ref().is_some_and(|last| last.has_new_key));
    let copy = CopyRecord { has_new_key, ..record }.connect()?;
    let is_known = match &earlier {
        Some(earlier) if earlier.url == copy.record.url => {
            earlier.credentials == copy.record.credentials || are_accepted(&copy)?
        }
        _ => check_place(store, &copy, config.is_shared).map(|()| true)?,
    };
    if is_known && earlier.as_ref() != Some(&copy.record) {
        prepare_directory(data)?;
        copy.record.save(data)?;
    }
    Ok(Some(copy))
}

/// Fills an empty data directory from the copy, or with `at` from its past. Does nothing if the directory has
/// got its drive that way before. `ask_key` is called if no setting has the key.
///
/// # Errors
/// `Exists` if the directory holds another drive; `NotFound` if there is no copy, or none at that time;
/// `Denied` for a wrong key; `Unavailable` from the bucket.
pub fn restore(
    store: &StoreSettings,
    config: &CopyConfig,
    at: Option<&str>,
    ask_key: impl FnOnce() -> Result<[u8; 32]>,
) -> Result<()> {
    let data = &store.data;
    let earlier = CopyRecord::read(data)?;
    let url = url(config, earlier.as_ref()).ok_or_else(|| Error::invalid("--from needs a URL"))?;
    let occupied = |what: &str| {
        Error::exists(format!("{} {what}", data.display())).advise("choose an empty directory with --data")
    };
    if let Some(earlier) = earlier {
        return match earlier.view {
            _ if earlier.url != url => Err(occupied("holds a drive with another copy")),
            Some(view) if at != Some(&view.asked) => {
                Err(occupied(&format!("shows the drive as it was at {}", time::local(&view.as_of))))
            }
            None if at.is_some() => Err(occupied("holds the present drive")),
            _ => Ok(()),
        };
    }
    let how = match at {
        Some(at) => Restore::Look { at: Some(time::parse(at, Clock::system().now())?) },
        None => Restore::Continue,
    };
    let parts = log_parts(store)?;
    let record = record(url, [0; 32], config, None)?;
    let key = config.key.map_or_else(ask_key, Ok)?;
    let DriveCopy { mut record, parts: copy, .. } = CopyRecord { key, ..record }.connect()?;
    prepare_directory(data)?;
    let restored = copy::restore(data, &parts, &copy, how).map_err(|error| match error.kind() {
        ErrorKind::Exists if data.join(KEY_FILE).exists() => {
            Error::exists(format!("{} holds a drive already, whose copy was ended", data.display()))
                .advise("remove `from` from the settings: that copy lacks all later changes")
        }
        ErrorKind::Exists => occupied("holds a drive already"),
        ErrorKind::NotFound if at.is_none() => {
            error.about(&record.url).advise("use the URL that `larder copy status` has shown")
        }
        _ => error.about(&record.url),
    })?;
    if at.is_none() {
        let as_of = time::local(&time::rfc3339(restored.as_of));
        tracing::warn!(as_of, "drive restored; later changes are missing");
    }
    record.view = at.map(|at| PastView { asked: at.to_owned(), as_of: time::rfc3339(restored.as_of) });
    record.save(data)
}

/// Returns the URL of the settings, or else that of the last start. Without the variables that have named
/// its endpoint then, the same bucket and prefix do not mean Amazon.
fn url(config: &CopyConfig, earlier: Option<&CopyRecord>) -> Option<String> {
    let given = config.url.as_ref().map(ToString::to_string);
    let earlier = earlier.map(|earlier| earlier.url.clone());
    let same = earlier.filter(|url| given.as_ref().is_none_or(|given| url.starts_with(&format!("{given}?"))));
    same.or(given)
}

/// Returns the key of the settings, or else that in the data directory.
fn known_key(data: &Path, config: &CopyConfig, earlier: Option<&CopyRecord>) -> Result<Option<[u8; 32]>> {
    let file = data.join(KEY_FILE);
    match (config.key, earlier) {
        (Some(key), Some(earlier)) if key != earlier.key => {
            let advice = format!("leave it out: the right one is in {}", file.display());
            Err(Error::invalid("--copy-key is not the key of this drive's copy").advise(advice))
        }
        (Some(key), _) => Ok(Some(key)),
        (None, _) => file.exists().then(|| read_key(&file, "the key of the copy")).transpose(),
    }
}

/// Returns the settings of the copy. A setting that is not given keeps its value from the last start.
fn record(
    url: String,
    key: [u8; 32],
    config: &CopyConfig,
    earlier: Option<&CopyRecord>,
) -> Result<CopyRecord> {
    let credentials = config.credentials.clone().or_else(|| Some(earlier?.credentials.clone()));
    let credentials = credentials.ok_or_else(|| {
        Error::invalid(format!("{url} needs credentials")).advise(
            "set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY; the service reads /etc/larder/environment",
        )
    })?;
    let numbers = config.numbers.or(earlier.map(|earlier| earlier.numbers).unwrap_or_default());
    let view = earlier.and_then(|earlier| earlier.view.clone());
    Ok(CopyRecord { url, credentials, numbers, view, has_new_key: false, key })
}

/// Tries new credentials. Returns false if the bucket is away: then they are used, but not remembered.
fn are_accepted(copy: &DriveCopy) -> Result<bool> {
    match copy.parts.objects.get("probe", None) {
        Ok(_) => Ok(true),
        Err(error) if error.kind() == ErrorKind::Unavailable => Ok(false),
        Err(error) => Err(error
            .about(&copy.record.url)
            .advise("check AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY; without them, the last ones apply")),
    }
}

/// Checks a place that is new to the data directory. It must be empty, unless the copy was moved there.
fn check_place(store: &StoreSettings, copy: &DriveCopy, is_shared: bool) -> Result<()> {
    let url = &copy.record.url;
    probe(&*copy.parts.objects).map_err(|error| error.about(url))?;
    let is_new = !is_shared && !has_copy(&store.data);
    let holds_drive = match Standby::new(&store.data, &log_parts(store)?, &copy.parts).last_generation() {
        // Its key is another one.
        Err(error) if error.kind() == ErrorKind::Denied && is_new => true,
        generation => generation.map_err(|error| error.about(url))? > 0,
    };
    if holds_drive && is_new {
        let advice = "choose another prefix, or get that drive with `larder up --from` and an empty --data";
        return Err(Error::exists(format!("{url} holds a drive already")).advise(advice));
    }
    if !holds_drive && has_copy(&store.data) {
        let advice = "move its objects there first, or run `larder copy stop` to begin a new copy";
        return Err(Error::invalid(format!("this drive has a copy, but not at {url}")).advise(advice));
    }
    Ok(())
}

/// Checks that an object can be stored, read and deleted.
fn probe(objects: &dyn Objects) -> Result<()> {
    let name = format!("probe-{}", hex::digits(&crate::random::array::<8>()));
    objects.put(&name, name.clone().into())?;
    let found = objects.get(&name, None)?;
    objects.delete(&name)?;
    if found.as_deref() != Some(name.as_bytes()) {
        return Err(Error::unsupported("the store does not return an object that it has just stored"));
    }
    Ok(())
}
