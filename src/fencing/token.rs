//! Why a node refuses the signature of a call.

use super::{
    metadata::TOKEN_KEY,
    refusal::{ERROR_DOMAIN, REFUSED_BY},
};
use crate::rules::ids::Storage;
use std::{collections::HashMap, sync::Arc};
use tonic::{Code, Status};
use tonic_types::{ErrorDetails, StatusExt as _};

/// A key of the `ErrorInfo`, and its value.
const CAUSE: &str = "cause";
const CLOCK_SKEW: &str = "clock_skew";

/// Checks the signature of a call.
pub(crate) type TokenCheck = Arc<dyn Fn(&str) -> Result<(), TokenRefusal> + Send + Sync>;

pub(crate) enum TokenRefusal {
    /// The token is right, and the signed time is not.
    ClockSkew,
    Invalid(String),
}

impl TokenRefusal {
    pub(super) fn status(self, node: &Storage) -> Status {
        let mut metadata = HashMap::from([(REFUSED_BY.to_owned(), node.to_string())]);
        let why = match self {
            Self::ClockSkew => {
                metadata.insert(CAUSE.to_owned(), CLOCK_SKEW.to_owned());
                "its clock and the caller's are more than five minutes apart: synchronize them".to_owned()
            }
            Self::Invalid(why) => {
                format!("`{TOKEN_KEY}` is not valid ({why}): supervisors and nodes need the same token")
            }
        };
        let details = ErrorDetails::with_error_info("INVALID_TOKEN", ERROR_DOMAIN, metadata);
        Status::with_error_details(Code::Unauthenticated, format!("{node}: {why}"), details)
    }

    pub(crate) fn is_clock_skew(status: &Status) -> bool {
        let info = status.get_details_error_info().filter(|info| info.domain == ERROR_DOMAIN);
        info.is_some_and(|info| info.metadata.get(CAUSE).is_some_and(|cause| cause == CLOCK_SKEW))
    }
}
