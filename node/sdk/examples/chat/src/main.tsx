import { StrictMode } from "react";
import { createRoot } from "react-dom/client";
import { App } from "./App";
import { me } from "./chat";
import { Login } from "./Login";
import "./styles/base.css";
import "./styles/list.css";
import "./styles/thread.css";

const root = createRoot(document.getElementById("root") as HTMLElement);
root.render(<StrictMode>{me ? <App /> : <Login />}</StrictMode>);
