// The page's files as text inside the executable: no file beside it is read, whatever directory it runs in.
import { bundled, styles, textOf } from "./bundle.ts" with { type: "macro" };

export const HTML = textOf("index.html");
export const SCRIPT = bundled("main.ts");
export const STYLE = styles();
export const ICON = textOf("icon.svg");
