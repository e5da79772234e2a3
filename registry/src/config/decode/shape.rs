//! Description of the configuration model as data, over which documentation, schemas and tests iterate.

/// Type of the values that a field accepts.
#[derive(Debug, Clone, Copy)]
pub enum Shape {
    /// Value without fields or items that the model describes.
    Value(ValueType),
    /// Enumeration with these names.
    OneOf(&'static [&'static str]),
    /// List of values of this type.
    List(fn() -> Shape),
    /// Map with values of this type, under keys that the user chooses.
    Map(fn() -> Shape),
    /// Message with the name of its type and its fields.
    Message(&'static str, fn() -> Vec<Field>),
}

/// Type of a [`Shape::Value`] in JSON.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ValueType {
    String,
    Boolean,
    Number,
    /// Whole number in a range, including both ends.
    Integer {
        min: i128,
        max: i128,
    },
    /// Whole number, or a string that stands for one or several.
    IntegerOrString,
    /// JSON that is not interpreted.
    Any,
}

/// Field of a message.
#[derive(Debug, Clone, Copy)]
pub struct Field {
    /// Name in YAML.
    pub name: &'static str,
    /// Other name that is accepted.
    pub alias: Option<&'static str>,
    /// Doc comment of the field, with its lines joined.
    pub description: &'static str,
    pub shape: Shape,
    /// Reason why the field has no effect, if it is accepted without one.
    pub without_effect: Option<&'static str>,
}

impl Shape {
    /// Returns the fields of this message, or of the messages in this list or map.
    #[must_use]
    pub fn fields(self) -> Vec<Field> {
        match self {
            Self::Value(_) | Self::OneOf(_) => Vec::new(),
            Self::List(inner) | Self::Map(inner) => inner().fields(),
            Self::Message(_, fields) => fields(),
        }
    }
}
