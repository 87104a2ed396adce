// The linter's rules for the dashboard, the chat and their tests. `.ci/console` runs it in the checkout's root.

import js from "@eslint/js";
import globals from "globals";

export default [
  js.configs.recommended,
  { languageOptions: { globals: globals.browser } },
  { files: ["tests/{console,web}/*.js"], languageOptions: { globals: globals.node } },
];
