// The dashboard's files as text, embedded in the executable so that no file is read at run time.
import { bundled, styles, textOf } from "./bundle.ts" with { type: "macro" };

export const HTML = textOf("index.html");
export const SCRIPT = bundled("main.ts");
export const STYLE = styles();
export const ICON = textOf("icon.svg");
