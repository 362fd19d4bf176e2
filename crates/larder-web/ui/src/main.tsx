import "./trusted-types";
import { render } from "solid-js/web";
import { App } from "./app";
// The letters l, I and 1 differ in it, which names of files, links and passwords need.
import "@fontsource-variable/atkinson-hyperlegible-next";
import "./styles/tokens.css";
import "./styles/base.css";
import "./styles/parts.css";

render(() => <App />, document.body);

// Removes the files that rooms have left in the browser's storage.
if (localStorage.getItem("has-parts")) void import("./rooms/direct/parts");
