// The dashboard's files as text, built when this module loads. For runtimes without macros.
import { bundled, styles, textOf } from "./page-texts.ts";

export const HTML = textOf("index.html");
export const SCRIPT = bundled("main.ts");
export const STYLE = styles();
export const ICON = textOf("icon.svg");
