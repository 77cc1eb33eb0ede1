# Aliases only: dev.py does the work, and needs no make.
PYTHON ?= python3
.PHONY: tour test test-gates test-all test-full check docs sim bench release venv
tour test test-gates test-all test-full check docs sim bench release venv:
	@$(PYTHON) dev.py $@ $(ARGS)
