import { StrictMode } from "react";
import { createRoot } from "react-dom/client";
import { App } from "./App";
import "./styles/base.css";
import "./styles/list.css";
import "./styles/thread.css";

// The second click of a double click would meet whatever the first one has moved under the pointer.
addEventListener(
  "click",
  (event) => {
    if (event.detail < 2 || !(event.target as Element).closest("a, button")) return;
    event.preventDefault();
    event.stopPropagation();
  },
  { capture: true },
);

const root = createRoot(document.getElementById("root") as HTMLElement);
root.render(
  <StrictMode>
    <App />
  </StrictMode>,
);
