-- The sales of each product, from the table that the service `sales` fills.
SELECT product, count(*) AS orders, (sum(cents) / 100)::DECIMAL(12, 2) AS revenue
FROM tables.sales
WHERE _error IS NULL
GROUP BY product
ORDER BY revenue DESC;
