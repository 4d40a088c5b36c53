"""`python -m wiber work MODULE` runs the tasks and workers of a module."""

import argparse
import functools

from . import command


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m wiber", description="WIBER_ADDR names the cluster's nodes.")
    work = parser.add_subparsers(dest="command", required=True).add_parser(
        "work", help="run the functions that are decorated with @queue.task or @queue.worker, until SIGTERM or Ctrl-C"
    )
    work.add_argument(
        "modules", nargs="+", metavar="MODULE[:NAME]", help="such as shop, or shop:mails for one worker or queue"
    )
    command.add_options(work)
    options = vars(parser.parse_args())
    command.work(options, functools.partial(command.load_modules, options["modules"]))


if __name__ == "__main__":
    main()
