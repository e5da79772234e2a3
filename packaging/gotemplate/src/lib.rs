//! Go templates over JSON values, with the functions of Helm charts and of Istio's injection templates.
//!
//! Rendering is pure: there are no functions for time, randomness, files or the environment. Values cannot be
//! changed in place, so `set` and `unset` do not exist and `merge` only returns its result. As in Helm, a missing
//! value is printed as the empty string.

mod collection;
mod functions;
mod text;
mod value;

use std::cell::RefCell;
use std::collections::{BTreeSet, HashMap};
use std::fmt::{self, Write};
use std::sync::{Arc, LazyLock};

use gtmpl_ng::{Context, ExecError, Limits, Template};
pub use gtmpl_ng::{Func, FuncError, Value};
use regex::Regex;

pub use crate::value::call_with_json;

/// Maximum nesting of `include` and `tpl`.
const MAX_DEPTH: usize = 16;

/// Maximum number of calls of `include` and `tpl` in one rendering.
const MAX_INCLUDES: usize = 10_000;

/// Maximum size of the output of a template.
const MAX_OUTPUT_BYTES: usize = 8 << 20;

/// Name of the template that selects another by its name.
const DISPATCHER: &str = "<dispatcher>";

/// Fault in a template, with the name of the template, line and column if they are known.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Error(String);

/// Set of named templates that can include each other.
#[derive(Debug, Clone, Default)]
pub struct Templates {
    parsed: Arc<Parsed>,
}

impl Templates {
    /// Adds a template and those that it defines. An earlier one with the same name is replaced.
    ///
    /// # Errors
    ///
    /// The text has a syntax error, or uses an unknown function.
    pub fn add(&mut self, name: &str, text: &str) -> Result<(), Error> {
        Arc::make_mut(&mut self.parsed).add(name, text)
    }

    /// Adds or replaces a function, for the templates that are added later. See [`call_with_json`].
    pub fn add_function(&mut self, name: &str, function: Func) {
        Arc::make_mut(&mut self.parsed).engine.add_func(name, function);
    }

    /// Renders a template.
    ///
    /// # Errors
    ///
    /// There is no such template, a function fails, or a limit is exceeded.
    pub fn render(&self, name: &str, data: &serde_json::Value) -> Result<String, Error> {
        let outer = RENDERING.replace(Some(Rendering { templates: self.clone(), depth: 0, includes: 0 }));
        let rendered = self.parsed.render(name, value::from_json(data));
        RENDERING.set(outer);
        rendered
    }
}

struct Parsed {
    engine: Template,
    /// Names and texts, because the engine cannot be cloned.
    sources: Vec<(String, String)>,
    names: BTreeSet<String>,
}

impl Parsed {
    fn add(&mut self, name: &str, text: &str) -> Result<(), Error> {
        static DEFINITION: LazyLock<Option<Regex>> =
            LazyLock::new(|| Regex::new(r#"\{\{-?\s*(?:define|block)\s+["`]([^"`]+)["`]"#).ok());
        self.engine.add_template(name, text).map_err(|error| Error(error.to_string()))?;
        self.sources.push((name.to_owned(), text.to_owned()));
        self.names.insert(name.to_owned());
        let defined = DEFINITION.iter().flat_map(|pattern| pattern.captures_iter(text));
        self.names.extend(defined.filter_map(|found| Some(found.get(1)?.as_str().to_owned())));
        // The engine renders only its root, and `template` takes only constant names.
        let mut dispatcher = String::new();
        for (index, name) in self.names.iter().enumerate() {
            write!(dispatcher, "{{{{if eq .index {index}}}}}{{{{template {name:?} .data}}}}{{{{end}}}}")
                .unwrap_or_default();
        }
        self.engine.parse(dispatcher).map_err(|error| Error(error.to_string()))
    }

    fn render(&self, name: &str, data: Value) -> Result<String, Error> {
        let index = self.names.iter().position(|known| known == name);
        let index = index.ok_or_else(|| Error(format!("template `{name}` is not defined")))?;
        let root = HashMap::from([("index".to_owned(), Value::from(index)), ("data".to_owned(), data)]);
        let rendered = self.engine.render(&Context::from(Value::Map(root)));
        rendered.map(|text| text.replace("<no value>", "")).map_err(|error| innermost(&error))
    }
}

impl Default for Parsed {
    fn default() -> Self {
        let mut engine = Template::with_name(DISPATCHER);
        engine.limits =
            Limits::default().with_output_bytes(MAX_OUTPUT_BYTES).with_function_output(MAX_OUTPUT_BYTES);
        engine.add_funcs(functions::FUNCTIONS);
        engine.add_func("include", include);
        engine.add_func("tpl", tpl);
        Self { engine, sources: Vec::new(), names: BTreeSet::new() }
    }
}

impl Clone for Parsed {
    fn clone(&self) -> Self {
        let mut copy = Self::default();
        copy.engine.funcs.clone_from(&self.engine.funcs);
        for (name, text) in &self.sources {
            // Each of them has been parsed before.
            copy.add(name, text).unwrap_or_default();
        }
        copy
    }
}

impl fmt::Debug for Parsed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(&self.names).finish()
    }
}

/// Returns the error with the place where it occurred, without the enclosing expressions.
fn innermost(error: &ExecError) -> Error {
    Error(error.as_structured().map_or_else(
        || error.to_string(),
        |error| {
            format!("{}:{}:{}: {}", error.context.name, error.context.line, error.context.col, error.message)
        },
    ))
}

/// State of the current call of [`Templates::render`].
struct Rendering {
    templates: Templates,
    depth: usize,
    includes: usize,
}

thread_local! {
    // Functions of the engine are plain pointers, so `include` has no other way to its templates.
    static RENDERING: RefCell<Option<Rendering>> = const { RefCell::new(None) };
}

/// Runs a nested rendering within the limits of the outer one.
fn nested(render: impl FnOnce(Templates) -> Result<String, Error>) -> Result<Value, FuncError> {
    let templates = RENDERING.with_borrow_mut(|rendering| {
        let rendering = rendering.as_mut().filter(|r| r.depth < MAX_DEPTH && r.includes < MAX_INCLUDES)?;
        rendering.depth += 1;
        rendering.includes += 1;
        Some(rendering.templates.clone())
    });
    let templates = templates.ok_or_else(|| {
        FuncError::Generic(format!(
            "templates are included more than {MAX_DEPTH} levels deep or {MAX_INCLUDES} times"
        ))
    })?;
    let rendered = render(templates);
    RENDERING.with_borrow_mut(|rendering| rendering.iter_mut().for_each(|rendering| rendering.depth -= 1));
    rendered.map(Value::String).map_err(|error| FuncError::Generic(error.0))
}

fn include(args: &[Value]) -> Result<Value, FuncError> {
    let [Value::String(name), data] = args else {
        return Err(FuncError::Generic("include: expected the name of a template and a value".to_owned()));
    };
    nested(|templates| templates.parsed.render(name, data.clone()))
}

fn tpl(args: &[Value]) -> Result<Value, FuncError> {
    let [Value::String(text), data] = args else {
        return Err(FuncError::Generic("tpl: expected a text and a value".to_owned()));
    };
    nested(|mut templates| {
        templates.add("tpl", text)?;
        templates.parsed.render("tpl", data.clone())
    })
}
