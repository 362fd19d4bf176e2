// Colours for code. They are made of elements and texts: nothing of a file is ever read as HTML.

import bash from "highlight.js/lib/languages/bash";
import cpp from "highlight.js/lib/languages/cpp";
import css from "highlight.js/lib/languages/css";
import diff from "highlight.js/lib/languages/diff";
import go from "highlight.js/lib/languages/go";
import ini from "highlight.js/lib/languages/ini";
import java from "highlight.js/lib/languages/java";
import json from "highlight.js/lib/languages/json";
import markdown from "highlight.js/lib/languages/markdown";
import python from "highlight.js/lib/languages/python";
import rust from "highlight.js/lib/languages/rust";
import sql from "highlight.js/lib/languages/sql";
import typescript from "highlight.js/lib/languages/typescript";
import xml from "highlight.js/lib/languages/xml";
import yaml from "highlight.js/lib/languages/yaml";
import { createLowlight } from "lowlight";
import type { JSX } from "solid-js";
import "./highlight.css";

/** The longest text that keeps its colours while it is typed: they are found again after each key. */
const typedMax = 20_000;

const languages = createLowlight({ bash, cpp, css, diff, go, ini, java, json, markdown, python, rust, sql });
languages.register({ typescript, xml, yaml });
languages.registerAlias({ cpp: "c", typescript: ["javascript", "js", "jsx", "mjs", "cjs"] });

type Part = ReturnType<typeof languages.highlight>["children"][number];

/** Shows code. `language` is the name of one, or that of a file. */
export default function Highlighted(props: { text: string; language: string; isTyped?: boolean }) {
  function coloured() {
    const language = props.language.split(".").at(-1)!.toLowerCase();
    const isPlain = !languages.registered(language) || (props.isTyped && props.text.length > typedMax);
    return isPlain ? props.text : languages.highlight(language, props.text).children.map(shown);
  }
  return <code>{coloured()}</code>;
}

function shown(part: Part): JSX.Element {
  if (part.type !== "element") return part.type === "text" && part.value;
  return <span class={(part.properties.className as string[])[0]}>{part.children.map(shown)}</span>;
}
