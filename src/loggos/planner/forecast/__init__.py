"""Forecasts: what the load will be over a horizon, with intervals, judged against the seasonal naive forecast.

history.py      a series made fit to forecast: regular, complete, long enough; or why not
seasonality.py      which seasons there are, and shifts of the level
models.py       seasonal naive, usual season, Theil-Sen trend with seasons, whole days: fitted, and simulated as paths
backtest.py     rolling origins: errors and coverage of every model on data it has not seen
plausibility.py        whether a forecast is like its own history: else a plainer model is used
extreme_peaks.py        peaks that have not been seen yet
yearly_seasonality.py         the yearly season, and the peaks of earlier years
calibration.py  drift and record peaks, tuned on real series; the confidence that was measured
bounds.py       the highest value that a unit allows
forecast.py     `forecast`: the model that proved itself, growth events, the peak that capacity must hold
"""
