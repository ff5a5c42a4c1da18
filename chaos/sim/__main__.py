"""The entry point of `python -m chaos.sim`. The command is defined in `run.py`."""

from chaos.sim.run import main

if __name__ == "__main__":
    main()
