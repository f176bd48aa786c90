import theme from "vitepress/theme-without-fonts";
import "../search.js";
import "./tables.css";

export default theme;
