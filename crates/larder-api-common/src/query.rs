//! Parses URL query parameters, for both the device protocol and the REST API.

use crate::failure::Failure;
use http::Uri;
use larder_core::Name;
use larder_core::name::MAX_PATH_DEPTH;
use larder_device_proto::{parse_cursor, unescape_bytes};
use larder_store::catalog::Cursor;

/// Maximum length of a percent-encoded query, in bytes. Enough for a path with about a thousand
/// components.
const MAX_QUERY_BYTES: usize = 32 << 10;
/// Maximum length of a cursor, in base64 characters. This server's cursors are at most 80
/// characters long.
const MAX_CURSOR_BYTES: usize = 128;

/// Returns true if the query of `uri` sets the flag `field`. Also returns true for an invalid
/// value, which the REST API then rejects.
pub fn is_flag_set_or_invalid(uri: &Uri, field: &str) -> bool {
    Query::from_uri(uri)
        .and_then(|query| query.flag(field))
        .unwrap_or(true)
}

/// Returns true if the query of `uri` sets the flag `field`. Unlike [`is_flag_set_or_invalid`],
/// returns false for an invalid value.
pub fn is_flag_set(uri: &Uri, field: &str) -> bool {
    Query::from_uri(uri)
        .and_then(|query| query.flag(field))
        .unwrap_or(false)
}

/// A URL's query string.
pub struct Query<'a>(&'a str);

impl<'a> Query<'a> {
    /// Returns the query of `uri`.
    ///
    /// # Errors
    /// 400 if it is longer than 32 KiB.
    pub fn from_uri(uri: &'a Uri) -> Result<Self, Failure> {
        let text = uri.query().unwrap_or_default();
        if text.len() > MAX_QUERY_BYTES {
            return Err(Failure::invalid(
                "query",
                format_args!("expected at most {MAX_QUERY_BYTES} bytes"),
            ));
        }
        Ok(Query(text))
    }

    /// Returns the names of the parameters.
    pub fn names(&self) -> impl Iterator<Item = &'a str> {
        let pairs = self.0.split('&').filter(|pair| !pair.is_empty());
        pairs.map(|pair| pair.split_once('=').map_or(pair, |(name, _)| name))
    }

    /// Returns the decoded value of `field`. A plus sign stands for a space, as in HTML forms.
    ///
    /// # Errors
    /// 400 if the field occurs twice or is not percent-encoded UTF-8.
    pub fn text(&self, field: &str) -> Result<Option<String>, Failure> {
        let pairs = self
            .0
            .split('&')
            .map(|pair| pair.split_once('=').unwrap_or((pair, "")));
        let mut values = pairs
            .filter(|(key, _)| *key == field)
            .map(|(_, value)| value);
        let Some(value) = values.next() else {
            return Ok(None);
        };
        if values.next().is_some() {
            return Err(Failure::invalid(field, "parameter given more than once"));
        }
        let invalid = || Failure::invalid(field, "expected percent-encoded UTF-8");
        let bytes = unescape_bytes(&value.replace('+', " ")).map_err(|_| invalid())?;
        String::from_utf8(bytes).map(Some).map_err(|_| invalid())
    }

    /// Like [`Query::text`], but treats an empty value as absent, because forms send one for every
    /// blank field.
    ///
    /// # Errors
    /// The same as [`Query::text`].
    pub fn non_empty(&self, field: &str) -> Result<Option<String>, Failure> {
        Ok(self.text(field)?.filter(|value| !value.is_empty()))
    }

    /// Returns true if the flag `field` is present, either with the value `true` or with no value.
    ///
    /// # Errors
    /// 400 for any value other than `true` or `false`.
    pub fn flag(&self, field: &str) -> Result<bool, Failure> {
        match self.text(field)?.as_deref() {
            None | Some("false") => Ok(false),
            Some("" | "true") => Ok(true),
            Some(_) => Err(Failure::invalid(field, "expected true or false")),
        }
    }

    /// Returns `limit`, or `default_limit` if it is absent.
    ///
    /// # Errors
    /// 400 if it is not a number from 1 to `max`.
    pub fn limit(&self, default_limit: usize, max: usize) -> Result<usize, Failure> {
        let Some(text) = self.text("limit")? else {
            return Ok(default_limit);
        };
        // `parse` alone would accept a leading plus sign.
        let is_all_digits = text.bytes().all(|byte| byte.is_ascii_digit());
        match text.parse::<usize>() {
            Ok(number) if is_all_digits && (1..=max).contains(&number) => Ok(number),
            _ => Err(Failure::invalid(
                "limit",
                format_args!("expected a number from 1 to {max}"),
            )),
        }
    }

    /// Returns the number in `field`, or `None` if it is absent.
    ///
    /// # Errors
    /// 400 if it is not a number.
    pub fn number(&self, field: &str) -> Result<Option<usize>, Failure> {
        let Some(text) = self.text(field)? else {
            return Ok(None);
        };
        match text.parse() {
            Ok(number) if text.bytes().all(|byte| byte.is_ascii_digit()) => Ok(Some(number)),
            _ => Err(Failure::invalid(field, "expected a number")),
        }
    }

    /// Returns the name in `after`, where the previous page ended.
    ///
    /// # Errors
    /// 400 if it is not a valid name.
    pub fn after_name(&self) -> Result<Option<Name>, Failure> {
        self.text("after")?
            .map(|text| name("after", &text))
            .transpose()
    }

    /// Returns the components of `path`. An empty path has none.
    ///
    /// # Errors
    /// 400 if the path is missing or invalid, or has more than [`MAX_PATH_DEPTH`] components.
    pub fn path(&self) -> Result<Vec<Name>, Failure> {
        let text = self
            .text("path")?
            .ok_or_else(|| Failure::invalid("path", "missing"))?;
        if text.is_empty() {
            return Ok(Vec::new());
        }
        if text.split('/').count() > MAX_PATH_DEPTH {
            return Err(Failure::invalid(
                "path",
                format_args!("expected at most {MAX_PATH_DEPTH} components"),
            ));
        }
        text.split('/').map(|part| name("path", part)).collect()
    }

    /// Returns the number of bytes in `growth`, or 0 if it is absent.
    ///
    /// # Errors
    /// 400 if it is not a number.
    pub fn growth_bytes(&self) -> Result<u64, Failure> {
        let Some(text) = self.text("growth")? else {
            return Ok(0);
        };
        text.parse()
            .map_err(|_| Failure::invalid("growth", "expected a number of bytes"))
    }

    /// Returns the cursor in `after`.
    ///
    /// # Errors
    /// 400 if it is missing or invalid.
    pub fn after_cursor(&self) -> Result<Cursor, Failure> {
        let text = self
            .text("after")?
            .ok_or_else(|| Failure::invalid("after", "missing"))?;
        match parse_cursor(&text) {
            Ok(cursor) if text.len() <= MAX_CURSOR_BYTES => Ok(cursor),
            _ => Err(Failure::invalid_cursor("after")),
        }
    }
}

/// Parses a name. Names can contain any bytes, so they are escaped a second time inside the query.
fn name(field: &str, text: &str) -> Result<Name, Failure> {
    let bytes = unescape_bytes(text)
        .map_err(|_| Failure::invalid(field, "expected two hexadecimal digits after `%`"))?;
    Name::new(bytes).map_err(|error| Failure::invalid(field, error))
}

/// Checks that parsing a query never panics.
#[cfg(any(test, fuzzing))]
pub(crate) fn fuzz_check(input: &[u8]) {
    let query = &*String::from_utf8_lossy(input);
    let Ok(uri) = format!("/x?{query}").parse::<Uri>() else {
        return;
    };
    let Ok(query) = Query::from_uri(&uri) else {
        return;
    };
    drop((
        query.after_name(),
        query.after_cursor(),
        query.path(),
        query.limit(5, 10),
    ));
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_testkit::{fuzz, seeds};

    fn uri(query: &str) -> Uri {
        format!("/x?{query}").parse().expect("the URL is valid")
    }

    #[test]
    fn names_are_decoded_twice() {
        let uri = uri("after=50%2525%25FF+%2B%C3%A4&other");
        let name = Query::from_uri(&uri)
            .expect("the query is short")
            .after_name()
            .expect("the name is valid")
            .expect("there is a name");
        assert_eq!(name.as_bytes(), b"50%\xff +\xc3\xa4");
    }

    #[test]
    fn flags_are_set_with_and_without_a_value() {
        for (query, is_set) in [
            ("", false),
            ("x=false", false),
            ("x", true),
            ("x=", true),
            ("y&x=true", true),
        ] {
            let uri = uri(query);
            let flag = Query::from_uri(&uri).expect("the query is short").flag("x");
            assert_eq!(flag.ok(), Some(is_set), "{query}");
            assert_eq!(is_flag_set_or_invalid(&uri, "x"), is_set, "{query}");
        }
        let uri = uri("x=1");
        assert!(
            Query::from_uri(&uri)
                .expect("the query is short")
                .flag("x")
                .is_err()
        );
        assert!(is_flag_set_or_invalid(&uri, "x"), "the REST API rejects it");
    }

    #[test]
    fn invalid_parameters_are_rejected() {
        let long = "x".repeat(256);
        for value in [
            "%",
            "%zz",
            "%FF",
            "..",
            "%25",
            "a/b",
            "%2500",
            "",
            &long,
            "a&after=b",
        ] {
            let uri = uri(&format!("after={value}"));
            assert!(
                Query::from_uri(&uri)
                    .expect("the query is short")
                    .after_name()
                    .is_err(),
                "{value}"
            );
        }
        for value in ["0", "11", "-1", "+1", "", "x", "99999999999999999999"] {
            let uri = uri(&format!("limit={value}"));
            assert!(
                Query::from_uri(&uri)
                    .expect("the query is short")
                    .limit(5, 10)
                    .is_err(),
                "{value}"
            );
        }
        for value in [
            "a/",
            "/a",
            "a//b",
            "a/../b",
            &"a/".repeat(MAX_PATH_DEPTH + 1),
        ] {
            let uri = uri(&format!("path={value}"));
            assert!(
                Query::from_uri(&uri)
                    .expect("the query is short")
                    .path()
                    .is_err(),
                "{value}"
            );
        }
        for value in ["!", "AA==", "A", &"A".repeat(MAX_CURSOR_BYTES + 4)] {
            let uri = uri(&format!("after={value}"));
            assert!(
                Query::from_uri(&uri)
                    .expect("the query is short")
                    .after_cursor()
                    .is_err(),
                "{value}"
            );
        }
        let long = uri(&"x".repeat(MAX_QUERY_BYTES + 1));
        assert!(Query::from_uri(&long).is_err());
    }

    #[test]
    fn parsing_never_panics() {
        fuzz(&seeds("http_headers/query"), fuzz_check);
    }
}
