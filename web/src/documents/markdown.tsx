// Markdown, built element by element from its tokens. Nothing of a file is ever read as HTML: tags in it are
// shown as text. Pictures come from the drive only, so that no other host learns who reads a file.

import { Lexer, type MarkedToken, type Token, type Tokens } from "marked";
import type { JSX } from "solid-js";
import { Dynamic } from "solid-js/web";
import { follow, toFolder } from "../address";
import { contentAddress } from "../api/call";
import type { FolderAddress } from "../files/folder";
import { nameOf, parentOf } from "../files/paths";
import { projectCalled } from "../frame/projects";
import Highlighted from "./highlight";
import "./markdown.css";

export default function Markdown(props: { text: string; folder: FolderAddress; name: string }) {
  function content() {
    try {
      return render(Lexer.lex(props.text), props.folder);
    } catch {
      // It is nested too deeply.
      return <pre>{props.text}</pre>;
    }
  }
  return (
    <article class="markdown" tabindex="0" aria-label={props.name} onClick={onClick}>
      {content()}
    </article>
  );
}

/** Follows a link. Headings have no ids, because a file must not choose names in this page. */
function onClick(event: MouseEvent & { currentTarget: Element }) {
  const target = (event.target as Element).closest("a")?.getAttribute("href");
  if (!target?.startsWith("#")) return follow(event);
  event.preventDefault();
  const letters = (text: string) => text.toLowerCase().replace(/[^\p{L}\p{N}]/gu, "");
  const headings = [...event.currentTarget.querySelectorAll("h1, h2, h3, h4, h5, h6")];
  headings.find((heading) => letters(heading.textContent!) === letters(decoded(target)))?.scrollIntoView();
}

function render(tokens: Token[], folder: FolderAddress): JSX.Element {
  return (tokens as MarkedToken[]).map((token) => {
    const inner = "tokens" in token && token.tokens && render(token.tokens, folder);
    switch (token.type) {
      case "heading":
        return <Dynamic component={`h${token.depth}`}>{inner}</Dynamic>;
      case "paragraph":
        return <p>{inner}</p>;
      case "blockquote":
      case "strong":
      case "em":
      case "del":
      case "br":
      case "hr":
        return <Dynamic component={token.type}>{inner}</Dynamic>;
      case "list":
        return (
          <Dynamic component={token.ordered ? "ol" : "ul"} start={token.ordered ? token.start : undefined}>
            {render(token.items, folder)}
          </Dynamic>
        );
      case "list_item":
        return <li>{inner}</li>;
      case "checkbox":
        return token.checked ? "☑ " : "☐ ";
      case "table":
        return table(token, folder);
      case "code":
        return (
          <pre>
            <Highlighted text={token.text} language={token.lang?.split(" ")[0] ?? ""} />
          </pre>
        );
      case "codespan":
        return <code>{token.text}</code>;
      case "link":
        return link(token.href, inner, folder);
      case "image":
        return picture(token, folder);
      case "html":
        return html(token);
      case "text":
        return inner || withLetters(token.text);
      case "escape":
        return token.text;
    }
  });
}

function table({ header, rows }: Tokens.Table, folder: FolderAddress) {
  const row = (cells: Tokens.TableCell[]) => (
    <tr>
      {cells.map((cell) => (
        <Dynamic component={cell.header ? "th" : "td"} style={{ "text-align": cell.align ?? "start" }}>
          {render(cell.tokens, folder)}
        </Dynamic>
      ))}
    </tr>
  );
  return (
    <table>
      <thead>{row(header)}</thead>
      <tbody>{rows.map(row)}</tbody>
    </table>
  );
}

function link(target: string, inner: JSX.Element, folder: FolderAddress): JSX.Element {
  if (/^(https?|mailto):/i.test(target)) {
    return (
      <a href={target} target="_blank" rel="noopener noreferrer">
        {inner}
      </a>
    );
  }
  if (target.startsWith("#")) return <a href={target}>{inner}</a>;
  const path = pathOf(target, folder);
  if (path === undefined) return inner;
  const project = projectCalled(folder.project)?.name ?? folder.project;
  // Only the server knows what is there. A name with an extension is a file in most cases.
  const isFile = nameOf(path).includes(".");
  const file = `${toFolder(project, parentOf(path))}?open=${encodeURIComponent(nameOf(path))}`;
  return <a href={isFile ? file : toFolder(project, path)}>{inner}</a>;
}

/** Shows a picture of the drive. One from elsewhere becomes a link. */
function picture({ href, text }: Tokens.Image, folder: FolderAddress) {
  const path = pathOf(href, folder);
  if (path === undefined) return link(href, text || href, folder);
  return <img src={contentAddress(folder.project, path, { at: folder.at })} alt={text} loading="lazy" />;
}

function html({ text, block }: Tokens.HTML | Tokens.Tag) {
  if (/^<br\s*\/?>$/i.test(text)) return <br />;
  if (/^<!--(?:(?!-->)[^])*-->\s*$/.test(text)) return undefined;
  return block ? <pre class="dim">{text}</pre> : text;
}

/** Returns the path in the project that an address names, or `undefined` if it leads elsewhere. */
function pathOf(target: string, folder: FolderAddress): string | undefined {
  if (/^([a-z][\w+.-]*:|\/\/)/i.test(target)) return undefined;
  const names = target.startsWith("/") ? [] : folder.path.split("/").filter(Boolean);
  // Decoded first, so that no step that leads upwards is left.
  for (const name of decoded(target.split(/[?#]/)[0]!).split("/")) {
    if (name === "..") names.pop();
    else if (name && name !== ".") names.push(name);
  }
  return names.join("/");
}

function decoded(text: string): string {
  try {
    return decodeURIComponent(text);
  } catch {
    return text;
  }
}

/** Replaces references such as `&amp;`. The parser that knows them gets nothing else. */
function withLetters(text: string): string {
  const parse = (name: string) => new DOMParser().parseFromString(name, "text/html").body.textContent!;
  return text.replace(/&#?\w+;/g, parse);
}
