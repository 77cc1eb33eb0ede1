"""CSV and JSON files in SQL. DuckDB alone guesses their layout and types from a sample, and does not report its guesses.

copy_from.py      makes a reference of a COPY that would guess, and checks its headers
usage.py          finds which columns and how many rows the statement needs
column_uses.py    finds what it does with each column
views.py          defines a view for each reference that ../file_views.py finds
csv_files.py      reads the headers and layouts of CSV files, with the reader of jobs
csv_rows.py       splits CSV into text cells
cell_types.py     chooses a column's type from all of its cells
lookalikes.py     recognises texts that resemble numbers or dates
chunks.py         matches regular expressions against a whole file, on all cores
regular_csv.py    proves with them that DuckDB's faster reader gives the same result
regular_json.py   proves the same for JSON Lines
long_fractions.py checks the numbers there that no regular expression can judge
json_records.py   makes JSON files an origin, which is typed like a topic
json_times.py     finds the dates and times among their texts
json_numbers.py   stops a query that would sort numbers in JSON strings as text
"""
