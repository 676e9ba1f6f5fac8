//! The Amazon services that share this module's signing, forms, XML and errors.

use super::error::Code;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Service {
    Sqs,
    Sns,
    Sts,
}

impl Service {
    pub(crate) const ALL: [Self; 3] = [Self::Sqs, Self::Sns, Self::Sts];

    /// Its name in a signature's scope, and the metric label of its management requests.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Sqs => "sqs",
            Self::Sns => "sns",
            Self::Sts => "sts",
        }
    }

    pub(super) fn namespace(self) -> &'static str {
        match self {
            Self::Sqs => "http://queue.amazonaws.com/doc/2012-11-05/",
            Self::Sns => "http://sns.amazonaws.com/doc/2010-03-31/",
            Self::Sts => "https://sts.amazonaws.com/doc/2011-06-15/",
        }
    }

    /// How this service spells an error code.
    pub(super) fn spell(self, code: Code) -> &'static str {
        match code {
            _ if self == Self::Sqs => code.as_str(),
            Code::MissingParameter | Code::InvalidParameterValue | Code::InvalidMessageContents => {
                "InvalidParameter"
            }
            Code::ResourceNotFound => "ResourceNotFound",
            Code::AccessDenied => "AuthorizationError",
            Code::RequestThrottled => "Throttling",
            _ => code.shape(),
        }
    }
}
