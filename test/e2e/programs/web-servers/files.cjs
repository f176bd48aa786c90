// node files.cjs PORT FILE...: serves each file by a route of Express, and from the current directory.
const express = require("express");

const [port, ...files] = process.argv.slice(2);
const app = express();
for (const file of files) app.get(file, (_request, response) => response.send(file));
app.use(express.static(".")).listen(Number(port), "127.0.0.1");
