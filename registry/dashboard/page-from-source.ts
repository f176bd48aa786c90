// The page's files as text, made when this loads: for runtimes that know no macros.
import { bundled, styles, textOf } from "./page-texts.ts";

export const HTML = textOf("index.html");
export const SCRIPT = bundled("main.ts");
export const STYLE = styles();
export const ICON = textOf("icon.svg");
