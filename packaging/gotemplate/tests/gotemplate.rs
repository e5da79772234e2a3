//! Templates and what they render.

use gotemplate::{Error, Templates, call_with_json};
use serde_json::json;

fn render(text: &str) -> Result<String, Error> {
    let data = json!({
        "name": "reviews", "port": 9080, "none": null, "list": ["b", "a", "b"],
        "labels": {"b": "2", "a": "1"}, "nested": {"x": {"y": 1, "z": null}},
        "ObjectMeta": {"Annotations": {"a/b": "c"}},
    });
    let mut templates = Templates::default();
    templates.add("helpers", r#"{{- define "greet" }}hello {{ . }}{{ end }}"#)?;
    templates.add("main", text)?;
    templates.render("main", &data)
}

#[test]
fn functions_give_the_results_of_helm_and_istio() {
    let cases = [
        ("{{ .name }}:{{ .port }}{{ .missing }}{{ .none.deeper }}", "reviews:9080"),
        (r#"{{ include "greet" .name | upper }} {{ template "greet" 1 }}"#, "HELLO REVIEWS hello 1"),
        (r#"{{ tpl "{{ include `greet` .name }}" . }}"#, "hello reviews"),
        (r#"{{ .missing | default "x" }} {{ 0 | default 2 }} {{ coalesce "" .name }}"#, "x 2 reviews"),
        (
            r#"{{ quote .port }} {{ quote "a\"b" }} {{ squote .name }}{{ quote .none }}"#,
            r#""9080" "a\"b" 'reviews'"#,
        ),
        (r#"{{ trunc 3 .name }} {{ trunc -2 .name }} {{ substr 1 3 .name }}"#, "rev ws ev"),
        (r#"{{ trimSuffix "s" .name | trimPrefix "re" | replace "i" "I" }}"#, "vIew"),
        ("a:{{ toYaml .labels | nindent 2 }}", "a:\n  a: \"1\"\n  b: \"2\""),
        ("{{ toYaml dict }} {{ toYaml list }} {{ toYaml .name }}", "{} [] reviews"),
        (r#"{{ toJson .labels }} {{ (fromJson "{\"a\":[1]}").a }}"#, r#"{"a":"1","b":"2"} [1]"#),
        (r#"{{ (fromYaml "a: {b: 2}").a.b }} {{ b64enc "ab" }} {{ b64dec "YWI=" }}"#, "2 YWI= ab"),
        (r#"{{ sha256sum "" | trunc 8 }}"#, "e3b0c442"),
        (
            r#"{{ uniq .list | sortAlpha | join "," }} {{ has "a" .list }} {{ without .list "b" }}"#,
            "a,b true [a]",
        ),
        (r#"{{ (split "." "a.b")._1 }} {{ splitList "." "a.b" | last }}"#, "b b"),
        ("{{ range until 3 }}{{ add . 1 }}{{ end }} {{ div 7 2 }} {{ max 1 (int \"4\") }}", "123 3 4"),
        (r#"{{ keys .labels }} {{ omit .labels "a" }} {{ dig "x" "y" 0 .nested }}"#, "[a b] map[b:2] 1"),
        (r#"{{ merge .labels (dict "a" 5 "c" 6) }}"#, "map[a:1 b:2 c:6]"),
        (
            r#"{{ mergeOverwrite .labels (dict "a" 5) }} {{ omitNil .nested }}"#,
            "map[a:5 b:2] map[x:map[y:1]]",
        ),
        (
            r#"{{ eq (index .labels "c") "" }} {{ eq (index .none "c") "" }} {{ index .list 1 }}"#,
            "true true a",
        ),
        (r#"{{ annotation .ObjectMeta "a/b" 1 }} {{ annotation .ObjectMeta "x" 1 }}"#, "c 1"),
        (r#"{{ isset .labels "a" }} {{ valueOrDefault "" "d" }} {{ toJSON .none }}"#, "true d {}"),
        (r#"{{ regexReplaceAll "e(.)" .name "${1}" }} {{ regexMatch "^r" .name }}"#, "rviws true"),
        (r#"{{ kindIs "map" .labels }} {{ ternary 1 2 false }} {{ eq .port 9080 }}"#, "true 2 true"),
    ];
    for (text, expected) in cases {
        assert_eq!(render(text).as_deref(), Ok(expected), "{text}");
    }
}

#[test]
fn an_error_has_its_place_and_cause() {
    let cases = [
        ("\n{{ required \"set a hub\" .hub }}", "main:2:", "set a hub"),
        ("{{ now }}", "main:1:", "now"),
        ("{{ indent 2 }}", "main:1:", "indent: expected the arguments (width, text)"),
        ("{{ div 1 0 }}", "main:1:", "division by zero"),
        (r#"{{ include "other" . }}"#, "main:1:", "`other` is not defined"),
        (r#"{{ include "main" . }}"#, "main:1:", "more than 16 levels"),
        (r#"{{ repeat 100000000 "ab" }}"#, "main:1:", "larger than"),
    ];
    for (text, place, cause) in cases {
        let error = render(text).unwrap_err().to_string();
        assert!(error.contains(place) && error.contains(cause), "{text}: {error}");
    }
}

#[test]
fn a_copy_has_the_templates_and_functions_of_the_original_and_not_the_reverse() {
    let mut original = Templates::default();
    original.add_function("count", |args| call_with_json("count", args, |args| Ok(args.len().into())));
    original.add("a", "{{ count 1 2 }}").unwrap();
    let mut copy = original.clone();
    copy.add("b", r#"{{ include "a" . }}{{ count }}"#).unwrap();
    copy.add("empty", "").unwrap();
    assert_eq!(copy.render("b", &json!({})).unwrap(), "20");
    assert_eq!(copy.render("empty", &json!({})).unwrap(), "");
    assert!(original.render("b", &json!({})).is_err());
}
